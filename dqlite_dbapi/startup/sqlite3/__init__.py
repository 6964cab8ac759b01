"""A shim that replaces `sqlite3` with `dqlite_dbapi.sqlite3` under `dqlite-py run`.

Other threads may import it at the same time. They wait and then get this module instead, which
forwards all attributes to the replacement.

It is a package, like `sqlite3`, so that `python -m sqlite3` runs the standard command.

Every Python started under `run` reads this file, including that of an old system tool. So it keeps
to the syntax of Python 2.7.
"""

import os
import sys
from importlib import import_module

_folder = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
_paths = [path for path in sys.path if os.path.abspath(path) != _folder]
_MIN_PYTHON = (3, 14)  #: the Python that this distribution needs

if sys.version_info < _MIN_PYTHON:
    # Such a program gets Python's own module, to which a link is "not a database".
    _this = sys.modules.pop("sqlite3")  # Python 2 empties a module that nobody refers to
    sys.path[:] = _paths
    import_module("sqlite3")
else:
    from importlib.machinery import PathFinder
    from importlib.util import module_from_spec

    # The standard module, later in the path. The folder stays in the path: processes that
    # multiprocessing starts get it from this one.
    _spec = PathFinder.find_spec("sqlite3", _paths)
    if _spec is None or _spec.loader is None:
        raise ModuleNotFoundError("No module named 'sqlite3'", name="sqlite3")

    __path__ = _spec.submodule_search_locations or []  # where it finds `sqlite3.dbapi2`
    standard = module_from_spec(_spec)
    _module = standard
    _spec.loader.exec_module(standard)
    is_to_be_replaced = True

    def __getattr__(name):  # type: ignore[no-untyped-def]
        """Forward an attribute to the module that replaces this one."""
        return getattr(_module, name)

    try:
        # It installs itself, even if the program is importing it right now.
        _module = import_module("dqlite_dbapi.sqlite3")
    except ModuleNotFoundError as error:
        # A Python without this distribution, to which a link is "not a database".
        if error.name != "dqlite_dbapi":
            raise
        sys.modules["sqlite3"] = standard
