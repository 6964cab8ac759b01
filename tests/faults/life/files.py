"""Finds the kinds of files in a directory or an archive, and damages one."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from random import Random

_NUMBER = re.compile(r"\b(\d+|[0-9a-f]{8,})\b")
_CLOSED_SEGMENT = re.compile(r"\d{16}-\d{16} is damaged")
_ENTRIES = re.compile(r"(\d{16})-(\d{16})")
_LACKING = re.compile(r"its log lacks entries between (\d+) and (\d+)")


def kinds_in(folder: Path) -> dict[str, list[str]]:
    """Return the names of the files that have a content, by their name without numbers."""
    kinds: dict[str, list[str]] = {}
    for parent, _, names in sorted(os.walk(folder)):
        for path in (Path(parent, name) for name in sorted(names)):
            with suppress(FileNotFoundError), path.open("rb") as file:
                if not path.name.startswith(".") and any(file.read(4096)):
                    name = str(path.relative_to(folder))
                    kinds.setdefault(_NUMBER.sub("N", name), []).append(name)
    return dict(sorted(kinds.items()))


@dataclass(frozen=True)
class Damage:
    """What was done to the file `name` in `folder`, and what it had before."""

    folder: Path
    name: str
    how: str
    original: bytes

    def __str__(self) -> str:
        return f"{self.folder.name}/{self.name} {self.how}"

    def is_named_in(self, text: str) -> bool:
        """Whether a message names the file. Nothing tells a page's damage from its checksum's."""
        if self.name.startswith("open-") and _CLOSED_SEGMENT.search(text):
            return True  # it gets that name when it is closed
        if self.name.startswith("base/") and "damaged when the member replaced it" in text:
            return True  # the history names the place where that page is missing
        if self.name == "member.lock" and f"{self.folder} cannot be used: it was deleted" in text:
            return True  # by that file a member notices a copy over its directory, and restarts
        held, lacking = _ENTRIES.fullmatch(self.name), _LACKING.search(text)
        if held and lacking and not (self.folder / self.name).exists():
            # The member has moved the intact entries to its history, and removed the segment.
            return int(held[1]) <= int(lacking[1]) <= int(lacking[2]) <= int(held[2])
        return self.name.removesuffix(".sums") in text

    def undo(self) -> None:
        """Put the content back, unless the file has been removed."""
        with suppress(FileNotFoundError), (self.folder / self.name).open("r+b") as file:
            file.write(self.original)


def damage(folder: Path, name: str, chance: Random, *, cuts: bool) -> Damage:
    """Flip a bit of a file, or cut its end off; zeros that are left for later do not count."""
    with (folder / name).open("r+b", buffering=0) as file:
        original = file.readall()
        at = int(chance.random() * len(original.rstrip(b"\0")))
        if cuts:
            # File systems lose whole blocks, and a page that is cut in two is easier to notice.
            at -= at % 4096 if at > 4096 and chance.random() < 0.5 else 0
            file.truncate(at)
            return Damage(folder, name, f"cut from {len(original)} to {at} bytes", original)
        bit = chance.randrange(8)
        os.pwrite(file.fileno(), bytes([original[at] ^ 1 << bit]), at)
        return Damage(folder, name, f"with bit {bit} of byte {at} flipped", original)
