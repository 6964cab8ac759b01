"""How a count may grow with the size of its job."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from math import ceil
from typing import NamedTuple

from tests.costs.sites import Site


class Limit(NamedTuple):
    """At most `each` for each unit of a job's size, and `fixed` more."""

    each: float
    fixed: int

    def at(self, size: int) -> int:
        """Return the highest allowed count for this size."""
        return ceil(self.each * size) + self.fixed


def flat(count: int) -> Limit:
    """Return the limit of a count that must not depend on the size."""
    return Limit(0, count)


def linear(each: float, plus: int = 0) -> Limit:
    """Return the limit of a count that grows in step with the size."""
    return Limit(each, plus)


class Cost:
    """A job, its sizes, and a limit for each count that matters."""

    def __init__(
        self, job: Callable[[Site, int], None], sizes: tuple[int, ...], **limits: Limit
    ) -> None:
        self.job = job
        self.sizes = sizes
        self.limits = limits

    def __str__(self) -> str:
        module = self.job.__module__.rpartition(".")[2]
        return "-".join([f"{module}.{self.job.__name__}", *map(str, self.sizes)])

    def allows(self, size: int, counts: Mapping[str, int]) -> bool:
        """Return whether all counts of one run are within their limits."""
        return all(counts[name] <= limit.at(size) for name, limit in self.limits.items())

    def faults(self, measured: Mapping[int, Mapping[str, int]]) -> list[str]:
        """Describe each limit that was exceeded, or that would let its count double."""
        found = []
        largest = max(self.sizes)
        for name, limit in self.limits.items():
            if any(measured[size][name] > limit.at(size) for size in self.sizes):
                fault = "too many"
            elif limit.at(largest) >= max(2 * measured[largest][name], 1):
                fault = "lower the limit of"
            else:
                continue
            growth = "linear" if limit.each else "flat"
            figures = "; ".join(
                f"size {size}: {measured[size][name]:,} measured, {limit.at(size):,} allowed"
                for size in self.sizes
            )
            found.append(f"{self.job.__name__}: {fault} {name} ({growth}); {figures}")
        return found
