"""Downloads Debian's source packages from this machine's own mirror.

It needs neither root rights nor apt's lists, and changes nothing on the system.
"""

from __future__ import annotations

import platform
import re
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from buildlib.toolchain import BuildError, log, run

SUITES = ("unstable", "testing", "stable")
KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
#: As root, apt would download as another user, who cannot write to our folders.
_OPTIONS = ("-qq", "-oAcquire::Retries=2", "-oAPT::Sandbox::User=root")
#: Keeps apt from reading all package lists, which takes a second without a cache.
_WITHOUT_LISTS = (
    "-oDir::State::lists=/nonexistent",
    "-oDir::State::status=/dev/null",
    "-oDir::Cache::pkgcache=",
    "-oDir::Cache::srcpkgcache=",
)


def mirror() -> str:
    """Return the URL of the distribution's mirror, not a third party's.

    Raises BuildError if this system has no apt, or no such mirror.
    """
    if shutil.which("apt-get"):
        suites = {*SUITES, "sid"}
        with suppress(OSError):
            system = platform.freedesktop_os_release()
            suites |= {value for name, value in system.items() if name.endswith("_CODENAME")}

        query = ("--no-release-info", "--format=$(RELEASE) $(REPO_URI)", "Component: main")
        output = run("apt-get", "indextargets", *_WITHOUT_LISTS, *query)
        listed = map(str.split, output.splitlines())
        mirrors = [address for suite, address in listed if suite in suites]
        if mirrors:  # vendors use the names of Debian's suites too
            return min(mirrors, key=lambda address: not address.endswith(("/debian/", "/ubuntu/")))
    raise BuildError("this system has no apt with a mirror")


def download(path: str, target: Path) -> None:
    """Download a file of the mirror's pool, unchecked. Raises BuildError if that fails."""
    address = f"{mirror()}pool/main/{path}"
    _apt("/usr/lib/apt/apt-helper", "download-file", address, target.absolute())


@contextmanager
def signed_sources(package: str) -> Iterator[Path]:
    """Yield the archive of the version that Debian has now; apt checks it by Debian's signature.

    Raises BuildError if no suite has the source package.
    """
    address = mirror()
    problems = []
    for suite in SUITES:
        log(f"looking for {package} in Debian {suite}")
        with tempfile.TemporaryDirectory() as folder:
            try:
                archive = _download_signed(package, f"{address} {suite}", Path(folder))
            except BuildError as error:
                problems.append(f"{suite}: {error}")
                continue
            yield archive
            return
    raise BuildError("; ".join(problems))


def _download_signed(package: str, suite: str, folder: Path) -> Path:
    (folder / "lists/partial").mkdir(parents=True)
    (folder / "sources.list").write_text(f"deb-src [signed-by={KEYRING}] {suite} main\n")
    options = (
        f"-oDir::Etc::sourcelist={folder}/sources.list",
        "-oDir::Etc::sourceparts=/dev/null",
        f"-oDir::State::lists={folder}/lists",
        "-oDir::State::status=/dev/null",
        f"-oDir::Cache={folder}",
        "-oDebug::NoLocking=1",
        "-oAPT::Update::Error-Mode=any",
    )

    _apt("apt-get", *options, "update")
    _apt(
        "apt-get",
        *options,
        "source",
        "--only-source",
        "--tar-only",
        "--download-only",
        package,
        cwd=folder,
    )

    for archive in folder.glob("*.orig.tar.*z*"):
        if not archive.name.endswith(".asc"):
            return archive
    raise BuildError(f"the package {package} has no archive")


def _apt(program: str, *arguments: str | Path, cwd: Path | None = None) -> None:
    try:
        run(program, *_OPTIONS, *arguments, cwd=cwd)
    except BuildError as error:
        first = re.search(r"^E: (.*)", str(error), re.M)
        reason = first[1] if first else str(error)
        raise BuildError(" ".join(reason.split())) from None
