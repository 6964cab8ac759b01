"""Usage: python .ci/api.py REF. Compares the public API with that of a git ref: see contribute.md.

Each change that can break a program is a line; exit status 1 if there is one.
"""

import subprocess
import sys
import tempfile
from pathlib import Path

import griffe

PACKAGES = {"dqlite_dbapi": ".", "sqlalchemy_dqlite": ".", "dqlite_node": "native"}
#: The modules that programs may import, beside the three packages themselves.
PUBLIC = {
    "dqlite_dbapi": "aio aio.cluster aio.connection aio.cursor aio.pool aio.retry aio.snapshot"
    " cluster connection cursor errors nodestore options otel pool retry rowfactory snapshot"
    " sqlite3 tls types",
    "sqlalchemy_dqlite": "aio alembic alembic_plugin base dbapi locks provision requirements retry"
    " url",
    "dqlite_node": "app errors exceptions local local_cluster node pytest_plugin tls",
}


def load(root: Path, package: str) -> griffe.Object | griffe.Alias:
    """Read a package's sources below `root`, without running them."""
    folder = root / PACKAGES[package]
    loader = griffe.GriffeLoader(search_paths=[folder], allow_inspection=False)
    found = loader.load(package, try_relative_path=False)
    loader.resolve_aliases()
    return found


def is_public(found: griffe.Object | griffe.Alias) -> bool:
    """Whether something is a public module, or has its name in one."""
    while found.parent is not None and (found.is_alias or not found.is_module):
        found = found.parent
    package, _, module = found.path.partition(".")
    return not module or module in PUBLIC[package].split()


def main(ref: str) -> int:
    """Print what differs; 1 if anything does."""
    command = ["git", "archive", ref, "--", "dqlite_dbapi", "sqlalchemy_dqlite", "native"]
    archive = subprocess.run(command, capture_output=True, check=True).stdout
    with tempfile.TemporaryDirectory() as folder:
        unpack = ["tar", "-x", "-C", folder]
        subprocess.run(unpack, input=archive, check=True)
        broken = [
            breakage.explain(griffe.ExplanationStyle.MARKDOWN)
            for package in PACKAGES
            for breakage in griffe.find_breaking_changes(
                load(Path(folder), package), load(Path(), package)
            )
            if is_public(breakage.obj)
        ]
    print("\n".join([*broken, f"{len(broken)} changes of the public API since {ref}"]))
    return 1 if broken else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
