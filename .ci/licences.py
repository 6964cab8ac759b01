"""Copies the licences of the libraries in a wheel to a folder: `python .ci/licences.py FOLDER`."""

import shutil
import sys
from pathlib import Path

sys.path.insert(0, "native")
from buildlib.pins import PINS
from buildlib.sources import find_source
from buildlib.toolchain import BuildError, exit_on_error

#: libdqlite's licence refers to these texts. The first place is Debian's, the second Arch's.
GNU = {
    "GPL-3": ("common-licenses/GPL-3", "licenses/spdx/GPL-3.0-only.txt"),
    "LGPL-3": ("common-licenses/LGPL-3", "licenses/spdx/LGPL-3.0-only.txt"),
}


def main(folder: Path) -> None:
    """Write LICENSE.NAME for each library, and their versions to LICENSE.versions."""
    for pin in PINS:
        texts = sorted(find_source(pin).folder.glob("LICEN[CS]E*"))
        (folder / f"LICENSE.{pin.name}").write_bytes(b"\n".join(map(Path.read_bytes, texts)))
    (folder / "LICENSE.versions").write_text("".join(f"{p.name} {p.version}\n" for p in PINS))

    for name, places in GNU.items():
        found = [path for place in places if (path := Path("/usr/share", place)).exists()]
        if not found:
            raise BuildError(
                f"a wheel needs the text of the {name}: put it in /usr/share/{places[0]}"
            )
        shutil.copyfile(found[0], folder / f"LICENSE.{name}")


if __name__ == "__main__":
    with exit_on_error():
        main(Path(sys.argv[1]))
