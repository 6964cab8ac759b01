"""The cases that `--compare` measures by default. Each stands for others with the same path."""

from __future__ import annotations

from benchmarks import measurement
from benchmarks.cases import Case

ROUNDS = 20  #: of a comparison, by default
TURN = 0.5  #: seconds, of a workload. Short turns let both sides meet the same disturbances.

#: Cases of one client, each with its share of the rounds: short and uneven ones need more.
SHARES = {
    "connect-pinned": 3,
    "first-row-cold": 2,
    "select1-pinned": 3,
    "select1-asyncio-pinned": 3,
    "insert-3-tmpfs": 3,
    "many-pinned": 2,
    "fetch-pinned": 2,
    "blob-read-10": 2,
    "blob-write-10": 2,
    "orm-load": 3,
    "orm-insert": 1.5,
    "work-savepoints": 1.5,
    "work-migrate": 1.5,
    "work-restore": 1.25,
    "work-query": 1.5,
}
#: Cases on three members with a secret.
SECURED = (
    "writers-secured-cursor-connect-disk-1",
    "writers-secured-cursor-select-disk-16",
    "writers-secured-insert-disk-1",
    "commits-bulk-flush",
    "commits-sale-flush",
    "commits-sale-concurrent-flush",
)
KEYS = (*SHARES, *SECURED)


def with_more_rounds(case: Case) -> Case:
    """Return the case as a comparison measures it."""
    return case._replace(share=SHARES.get(case.key, case.share))


def with_short_turns(case: measurement.Case) -> measurement.Case:
    """Return the workload as a comparison measures it."""
    return case._replace(seconds=TURN)
