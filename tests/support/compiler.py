"""The C compiler for what tests build; a machine with clang alone need not have `cc`."""

from __future__ import annotations

import shutil

CC = next(filter(shutil.which, ("cc", "gcc", "clang")), "cc")
