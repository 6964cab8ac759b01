"""Pins another version of a library in native/buildlib/pins.py: `python .ci/pin.py NAME [VERSION]`.

Without VERSION it takes the one that Debian has now, checked by Debian's signature. With it, the
digest is that of whatever the first place gives, so name a copy that you trust with DQLITE_SOURCES.
For libdqlite, it also prints what has changed in the code that native/member wraps or replaces.
"""

import argparse
import os
import re
import sys
from collections.abc import Iterable
from difflib import unified_diff
from pathlib import Path

sys.path.insert(0, "native")
from buildlib.pins import DQLITE, PINS, Pin
from buildlib.sources import (
    debian_release,
    find_source,
    first_release,
    local_origins,
    remote_origins,
)
from buildlib.toolchain import BuildError, exit_on_error
from buildlib.unpack import Release, read

TABLE = Path("native/buildlib/pins.py")
WRAPPERS = Path("native/member/engine.h")
#: native/member/store replaces the first. Macros in the others define decoders that we wrap.
WHOLE_FILES = ("src/vfs.c", "src/lib/serialize.h", "src/message.h", "src/request.h")


def find(pin: Pin, version: str) -> Release:
    """Return that version from the first place that has it. Raises BuildError if none has."""
    wanted = pin._replace(version=version, digest="")
    release, problems = first_release(wanted, [*local_origins(wanted), *remote_origins(wanted)])
    if release is None:
        raise BuildError(f"no place has {pin.name} {version}: {'; '.join(problems)}")
    return release


def replaced_code(release: Release, functions: Iterable[str]) -> dict[str, list[str]]:
    """Return the lines of `WHOLE_FILES` and of those `functions` that the release defines."""
    # In libdqlite's style, a definition starts and ends in the first column.
    head = rf"^(?:\w[\w *]*\n?)?\b({'|'.join(functions)})\([^;{{]*\{{"
    code = {path: release.files.get(path, b"").decode().splitlines() for path in WHOLE_FILES}
    for _, content in sorted(release.files.items()):
        for match in re.finditer(head + r".*?^\}", content.decode(errors="replace"), re.M | re.S):
            code.setdefault(match[1], []).extend(match[0].splitlines())
    return code


def print_changes(old: Release, new: Release) -> None:
    """Print a diff of the code that we replace. The compiler notices only changed signatures."""
    functions = re.findall(r"^REPLACED\((\w+)\);", WRAPPERS.read_text(encoding="utf-8"), re.M)
    before = replaced_code(old, functions)
    after = replaced_code(new, functions)
    changed = [name for name in sorted(before | after) if before.get(name) != after.get(name)]

    for name in changed:
        labels = f"{name} in {old.version}", f"{name} in {new.version}"
        diff = unified_diff(before.get(name, []), after.get(name, []), *labels, lineterm="")
        print(*diff, sep="\n")

    print(f"Changed code that native/member wraps or replaces: {', '.join(changed) or 'none'}.")
    print("The functions that this code calls were not compared.")


def main() -> None:
    """Change the table, and say what is left to do."""
    pins = {pin.name: pin for pin in PINS}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name", choices=pins)
    parser.add_argument("version", nargs="?")
    given = parser.parse_args()

    pin = pins[given.name]
    release = find(pin, given.version) if given.version else debian_release(pin)
    if release.digest == pin.digest:
        print(f"{pin.name} {pin.version} is pinned already")
        return

    if pin is DQLITE:
        os.environ.update(DQLITE_SOURCE="", DQLITE_PINNED="1")  # compare with nothing but the pin
        print_changes(read(pin, find_source(pin).folder), release)

    old, new = (f'version="{it.version}",\n    digest="{it.digest}"' for it in (pin, release))
    TABLE.write_text(TABLE.read_text(encoding="utf-8").replace(old, new), encoding="utf-8")
    print(f"{pin.name} {release.version} is pinned, instead of {pin.version}.")
    print(f"Now run `make test-all slice`, and look through `git grep {pin.version}`.")


if __name__ == "__main__":
    with exit_on_error():
        main()
