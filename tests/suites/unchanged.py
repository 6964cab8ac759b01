"""Test suites of programs that know only `sqlite3`, on files and on databases of a member."""

from __future__ import annotations

import os
import platform
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

from dqlite_node import LocalCluster
from tests.suites.outcomes import compare, read
from tests.suites.sources import BUILD, from_debian, from_pypi, of_python

HERE = Path(__file__).parent
#: The packages of Django's tests that use a database for what it can do.
DJANGO = """
    admin_changelist aggregation aggregation_regress annotations async auth_tests backends basic
    bulk_create cache composite_pk constraints contenttypes_tests custom_columns custom_lookups
    custom_managers custom_methods custom_pk datatypes dates datetimes db_functions db_typecasts
    db_utils defer defer_regress delete delete_regress distinct_on_fields empty expressions
    expressions_case expressions_window extra_regress field_defaults filtered_relation fixtures
    fixtures_regress force_insert_update foreign_object from_db_value generic_relations
    generic_relations_regress get_earliest_or_latest get_or_create indexes inspectdb introspection
    known_related_objects lookup m2m_and_m2o m2m_intermediary m2m_multiple m2m_recursive m2m_regress
    m2m_signals m2m_through m2m_through_regress m2o_recursive many_to_many many_to_one
    many_to_one_null migrations model_fields model_forms model_indexes model_inheritance
    model_inheritance_regress model_regress multiple_database null_fk null_fk_ordering null_queries
    one_to_one or_lookups order_with_respect_to ordering prefetch_related proxy_models queries
    queryset_pickle raw_query reserved_names reverse_lookup save_delete_hooks schema
    select_for_update select_related select_related_onetoone select_related_regress serializers
    sessions_tests signals string_lookup timezones transaction_hooks transactions unmanaged_models
    update update_only_fields validation xor_lookups
""".split()  # noqa: SIM905 - a line for each would be long


def peewee() -> Path:
    """Peewee's tree, with a stand-in for a C extension."""
    tree = from_debian("peewee")
    shutil.copy(HERE / "peewee_extension.py", tree / "playhouse" / "_sqlite_ext.py")
    return tree


class Suite(NamedTuple):
    """Where the tests are, what runs them, and the SQL functions that members load for them.

    `may_refuse`: the tests are of `sqlite3` itself, so they also use what a cluster cannot do.
    """

    tree: Callable[[], Path]
    command: tuple[str, ...]
    functions: tuple[str, ...] = ()
    may_refuse: bool = False


PYTEST = (
    *("-m", "pytest", "-q", "--tb=short", "-o", "addopts=", "-o", "filterwarnings="),
    *("-p", "no:randomly", "-p", "no:cacheprovider", "--timeout=300"),
)
RUNTESTS = ("tests/runtests.py", "--parallel=1", "--noinput", "--settings=django_settings")
#: Django's tests take long, so they have pieces that can run alone, or at the same time.
DJANGO_PIECES = {
    f"django-{number + 1}": Suite(
        lambda: from_pypi("django"), (*RUNTESTS, *DJANGO[number::4]), ("django",)
    )
    for number in range(4)
}
SUITES = {
    **DJANGO_PIECES,
    "peewee": Suite(
        peewee,
        (*PYTEST, "-o", "python_files=__init__.py", "tests/__init__.py"),
        ("peewee", "peewee_functions:register"),
    ),
    "sqlite-utils": Suite(
        lambda: from_pypi("sqlite_utils"),
        (*PYTEST, "tests"),
        ("rank_bm25/1=sqlite_fts4:rank_bm25",),
        may_refuse=True,
    ),
    "aiosqlite": Suite(
        lambda: from_pypi("aiosqlite"), (*PYTEST, "aiosqlite/tests/smoke.py"), may_refuse=True
    ),
    "cpython": Suite(of_python, (*PYTEST, "--pyargs", "test.test_sqlite3"), may_refuse=True),
}


def run_suite(name: str) -> int:
    """Run a suite on files, the first time, and on a member; returns the number of differences."""
    suite = SUITES[name]
    tree = suite.tree()
    source = tree.name if tree.parent == BUILD else name
    piece = name.removeprefix("django") if name in DJANGO_PIECES else ""
    label = f"{source}{piece}-python{platform.python_version()}"
    found = []
    for place in ("sqlite", "member"):
        report = BUILD / f"{label}-{place}.{'json' if piece else 'xml'}"
        if place == "member" or not report.exists():
            _run(suite, tree, report, on_member=place == "member")
        found.append(read(report))
    return compare(label, *found, may_refuse=suite.may_refuse)


def _run(suite: Suite, tree: Path, report: Path, *, on_member: bool) -> None:
    """Run a suite; its log is beside the report."""
    report.unlink(missing_ok=True)
    words = [sys.executable, *suite.command]
    with ExitStack() as stack:
        log = stack.enter_context(report.with_suffix(".log").open("wb"))
        files = stack.enter_context(tempfile.TemporaryDirectory())
        tree = shutil.copytree(tree, Path(files, "tree"))  # some tests leave databases there
        paths = [str(tree), str(HERE), str(HERE.parents[1])]
        environment = {
            **os.environ,
            "PYTHONPATH": os.pathsep.join(paths),
            "PYTEST_ADDOPTS": shlex.join([f"--junitxml={report}", f"--basetemp={files}/pytest"]),
            "SUITES_FILES": files,
            "SUITES_REPORT": str(report),
        }
        if on_member:
            address = stack.enter_context(_member(suite.functions, paths))
            environment |= {"PYTEST_PLUGINS": "on_member", "SUITES_MEMBER": address}
            links = [
                f"--link={files}/{name}.db=dqlite://{address}/{name}"
                for name in ("default", "other")  # in django_settings
            ]
            words = [sys.executable, "-m", "dqlite_dbapi", "run", *links, "--", *words]
        subprocess.run(words, cwd=tree, env=environment, stdout=log, stderr=log, check=False)


@contextmanager
def _member(functions: tuple[str, ...], paths: list[str]) -> Iterator[str]:
    """Run a member with SQL functions, whose modules are in `paths`; gives its address."""
    with patch.object(sys, "path", [*paths, *sys.path]):
        cluster = LocalCluster(1, functions=functions, network_latency_ms=60)
        cluster.start()
    try:
        yield cluster.addresses[0]
    finally:
        cluster.close()
