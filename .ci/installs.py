"""Installs the last commit in each way there is, and uses each result: `python .ci/installs.py`.

Each has an environment of its own, outside of the checkout, in which the demo runs: three members,
SQLAlchemy, Alembic, and a leader that is killed. Prints the seconds of both steps.
"""

import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from venv import create


def run(*command: object, folder: Path) -> float:
    """Run a command and return its seconds; ends the program with its output if it fails."""
    begun = time.monotonic()
    done = subprocess.run(
        list(map(str, command)),
        cwd=folder,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    if done.returncode:
        sys.exit(f"{done.stdout}\nfailed: {' '.join(map(str, command))}")
    return time.monotonic() - begun


def environment(folder: Path) -> Path:
    """Make a virtual environment, and return its Python."""
    create(folder, with_pip=True)
    return folder / "bin" / "python"


def check_uv(clone: Path, project: Path) -> None:
    """Lock the clone, and use it from a new project as install.md shows."""
    uv = ["sh", ".ci/uv.sh"]
    here = Path.cwd()
    run(*uv, "lock", "--dry-run", "--directory", clone, folder=here)

    run(*uv, "init", "--bare", project, folder=here)
    uv += ["--directory", str(project)]
    installed = run(*uv, "add", f"{clone}[alembic,cli]", folder=here)
    used = run(*uv, "run", "python", "-m", "dqlite_node", "demo", folder=here)
    print(f"uv: installed in {installed:.0f} s, demo in {used:.0f} s", flush=True)


def main(root: Path) -> None:
    """Install in `root`, a temporary folder."""
    # All of them link the libraries that this checkout has compiled, or the first of them has.
    os.environ.setdefault("DQLITE_BUILD_CACHE", str(Path(".engines/objects").absolute()))
    repository = root / "dqlite-python.git"
    clone = root / "clone"
    built = root / "built"
    run("git", "clone", "--bare", Path.cwd(), repository, folder=root)
    run("git", "clone", repository, clone, folder=root)

    tools = environment(root / "tools")
    run(tools, "-m", "pip", "install", "build", folder=root)
    seconds = run(tools, "-m", "build", "--outdir", built, clone, folder=root)
    print(f"sdist, and a wheel from it: built in {seconds:.0f} s", flush=True)
    (wheel,) = built.glob("*.whl")
    (archive,) = built.glob("*.tar.gz")

    # `make demo` and `make test` must work where pip may install only wheels.
    only_wheels = ["--dry-run", "--only-binary", ":all:", f"{wheel}[demo,test-core]"]
    run(tools, "-m", "pip", "install", *only_wheels, folder=root)
    check_uv(clone, root / "project")

    for name, source in {
        "wheel": [wheel],
        "git URL": [f"git+file://{repository}"],
        "sdist": [archive],
        "editable": ["--editable", clone],
    }.items():
        folder = root / name
        pip = [environment(folder), "-m", "pip", "install"]
        steps = (source, ["dqlite-python[demo]"])
        installed = sum(run(*pip, *words, folder=folder) for words in steps)
        used = run(folder / "bin" / "python", "-m", "dqlite_node", "demo", folder=folder)
        print(f"{name}: installed in {installed:.0f} s, demo in {used:.0f} s", flush=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="installs-") as temporary:
        main(Path(temporary))
