"""The format of the checkpoint record `base/mark`: a JSON object with a checksum.

The format allows no unknown key, and the last value of a repeated one counts. So the checksum is
the value of a first key "index", and covers all that follows it. A stored record may lack it.
A flipped bit in that key makes it an unknown one, so it cannot turn the check off.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Mapping
from typing import Any

_NUMBERS = ("index", "term", "begun", "changed", "transaction", "at")
_KEYS = {*_NUMBERS, "configuration", "databases"}


def _checksum(rest: bytes) -> bytes:
    """Return the checksum prefix for a file that continues with `rest`."""
    return b'{"index": "crc32 %08x", ' % zlib.crc32(rest)


_PREFIX_SIZE = len(_checksum(b""))


def encode_checkpoint(values: Mapping[str, Any]) -> bytes:
    """Return the content of the file."""
    rest = json.dumps(values).encode()[1:]
    return _checksum(rest) + rest


def decode_checkpoint(content: bytes) -> dict[str, Any]:
    """Return the values in the file. Raises ValueError if it is damaged."""
    if content[:_PREFIX_SIZE] == _checksum(content[_PREFIX_SIZE:]):
        content = b"{" + content[_PREFIX_SIZE:]

    values = json.loads(content, object_pairs_hook=_without_repeated_keys)
    if not (isinstance(values, dict) and {"index", "databases"} <= values.keys() <= _KEYS):
        raise ValueError("it lacks the keys of a checkpoint record")

    numbers = [values.get(key, 0) for key in _NUMBERS]
    are_numbers = all(isinstance(each, int) and 0 <= each < 2**64 for each in numbers)
    if not (are_numbers and values["index"] <= values.get("begun", 0)):
        raise ValueError(f"it has impossible numbers: {numbers}")

    # These calls only check the values: hexadecimal text, and names.
    try:
        bytes.fromhex(values.get("configuration", ""))
        "".join(values["databases"])
    except TypeError as error:
        raise ValueError(str(error)) from None
    return values


def _without_repeated_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    values = dict(pairs)
    if len(values) < len(pairs):
        raise ValueError("it does not match its checksum")
    return values
