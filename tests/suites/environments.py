"""Gives each application a virtual environment of its own, and variables for its processes."""

from __future__ import annotations

import os
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
OFFLINE = Path(__file__).with_name("offline")
#: Later uploads are ignored, so each install chooses the same version of each dependency.
CUTOFF = "2027-01-09T00:00:00Z"
#: Replaces an application's own bounds: ZenML's exclude every version that the dialects support.
ALEMBIC = "alembic==1.21.0"
#: What this checkout needs. It is not installed itself; `variables_for` puts it on the path.
DEPENDENCIES = ("SQLAlchemy[asyncio]>=2.0.45,<2.2", ALEMBIC, "cffi", "click", "PyYAML", "scramp")


def install(folder: Path, requirements: tuple[str, ...], excluded: tuple[str, ...] = ()) -> Path:
    """Return the Python of the environment in `folder`, which is made if it is out of date."""
    venv, stamp = folder / "venv", folder / "installed.txt"
    requirements = (*requirements, *DEPENDENCIES)
    wanted = repr((sys.version, CUTOFF, requirements, excluded))
    if not stamp.exists() or stamp.read_text(encoding="utf-8") != wanted:
        folder.mkdir(parents=True, exist_ok=True)
        stamp.unlink(missing_ok=True)
        overrides, excludes = folder / "overrides.txt", folder / "excludes.txt"
        overrides.write_text(ALEMBIC, encoding="utf-8")
        excludes.write_text("\n".join(excluded), encoding="utf-8")
        _uv("venv", "--clear", "--python", sys.executable, venv)
        _uv(
            "pip", "install", "--python", venv, "--only-binary", ":all:", "--exclude-newer", CUTOFF,
            "--overrides", overrides, "--excludes", excludes, *requirements,
        )  # fmt: skip
        stamp.write_text(wanted, encoding="utf-8")
    return venv / "bin" / "python"


def backend_of(url: str) -> str:
    """Return "dqlite" or "sqlite"."""
    return "dqlite" if "dqlite" in url.partition(":")[0] else "sqlite"


def variables_for(url: str, home: str) -> dict[str, str]:
    """Return all environment variables of a process that may connect only to loopback.

    It can import this checkout only with a URL for dqlite, so that SQLite gets plain Alembic.
    """
    paths = (OFFLINE, ROOT) if backend_of(url) == "dqlite" else (OFFLINE,)
    return {
        "HOME": home,
        "PATH": os.defpath,
        "PYTHONPATH": os.pathsep.join(map(str, paths)),
        "PYTHONHASHSEED": "0",
        "TZ": "UTC",
        "DO_NOT_TRACK": "1",
    }


def _uv(*words: str | Path) -> None:
    """Run uv, with the index that pip would use. pip cannot override or exclude a dependency."""
    pip = [sys.executable, "-m", "pip"]
    if find_spec("uv") is None:
        options = ("--quiet", "--only-binary", ":all:", "--constraint", ROOT / ".ci" / "lock.txt")
        subprocess.run([*pip, "install", *options, "uv"], check=True)
    ask = [*pip, "config", "get", "global.index-url"]
    configured = subprocess.run(ask, capture_output=True, text=True, check=False).stdout.strip()
    index = os.environ.get("PIP_INDEX_URL", configured)
    environment = {"UV_SYSTEM_CERTS": "1", **({"UV_DEFAULT_INDEX": index} if index else {})}
    command = [sys.executable, "-m", "uv", "--quiet", "--no-config", *words]
    subprocess.run(command, check=True, env={**environment, **os.environ})
