"""Pins another version of a library in native/buildlib/pins.py: `python .ci/pin.py NAME [VERSION]`.

Without VERSION it takes the one that Debian has now, checked by Debian's signature. With it, the
digest is that of whatever the first place gives, so name a copy that you trust with DQLITE_SOURCES.
"""

import argparse
import sys
from pathlib import Path

sys.path.insert(0, "native")
from buildlib.pins import PINS, Pin
from buildlib.sources import debians_release, first_release, local_places, remote_places
from buildlib.toolchain import BuildError, reported
from buildlib.unpack import Release

TABLE = Path("native/buildlib/pins.py")


def find(pin: Pin, version: str) -> Release:
    """Return that version from the first place that has it; BuildError if none has."""
    wanted = pin._replace(version=version, digest="")
    release, problems = first_release(wanted, [*local_places(wanted), *remote_places(wanted)])
    if release is None:
        raise BuildError(f"no place has {pin.name} {version}: {'; '.join(problems)}")
    return release


def main() -> None:
    """Change the table, and say what is left to do."""
    pins = {pin.name: pin for pin in PINS}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name", choices=pins)
    parser.add_argument("version", nargs="?")
    given = parser.parse_args()
    pin = pins[given.name]
    release = find(pin, given.version) if given.version else debians_release(pin)
    if release.digest == pin.digest:
        print(f"{pin.name} {pin.version} is pinned already")
        return
    old, new = (f'version="{it.version}",\n    digest="{it.digest}"' for it in (pin, release))
    TABLE.write_text(TABLE.read_text(encoding="utf-8").replace(old, new), encoding="utf-8")
    print(f"{pin.name} {release.version} is pinned, instead of {pin.version}.")
    print(f"Now run `make test-all slice`, and look through `git grep {pin.version}`.")


if __name__ == "__main__":
    with reported():
        main()
