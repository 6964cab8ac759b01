"""Reads the IANA time zone table of the system, or else that of Python's package tzdata."""

from __future__ import annotations

import re
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path

from .errors import QuickstartError
from .models import Country, Zone

ZONEINFO = Path("/usr/share/zoneinfo")


def read_zone_table(folder: Path | None = None) -> list[Country]:
    """Return the countries that have zones, each with its zones attached.

    Raises QuickstartError when tzdata is not installed.
    """
    folder = folder or _find_folder()
    names = {code: name for code, name, *_ in _rows(folder / "iso3166.tab")}
    countries: dict[str, Country] = {}
    for code, coordinates, name, *rest in _rows(folder / "zone.tab"):
        country = countries.setdefault(code, Country(code=code, name=names[code]))
        latitude, longitude = _degrees(coordinates)
        country.zones.append(
            Zone(name=name, latitude=latitude, longitude=longitude, comment="".join(rest) or None)
        )
    return list(countries.values())


def _find_folder() -> Path:
    if not (ZONEINFO / "zone.tab").exists():
        package = find_spec("tzdata")
        if package and package.origin:
            return Path(package.origin).with_name("zoneinfo")
    return ZONEINFO


def _rows(path: Path) -> Iterator[list[str]]:
    try:
        text = path.read_text(encoding="utf-8")
    except FileNotFoundError:
        raise QuickstartError(f"{path} is missing; run: pip install tzdata") from None
    return (line.split("\t") for line in text.splitlines() if not line.startswith("#"))


def _degrees(iso6709: str) -> tuple[float, float]:
    """`+513030-0000731` (degrees, minutes, perhaps seconds) as (latitude, longitude)."""
    latitude, longitude = re.findall(r"[+-]\d+", iso6709)
    return _angle(latitude, 2), _angle(longitude, 3)


def _angle(text: str, width: int) -> float:
    digits = text[1:]
    minutes = digits[width : width + 2]
    seconds = digits[width + 2 :] or "0"
    angle = int(digits[:width]) + int(minutes) / 60 + int(seconds) / 3600
    return -angle if text.startswith("-") else angle
