"""The workloads by name."""

from __future__ import annotations

from tests.faults.matrix.workloads.append import AppendWorkload
from tests.faults.matrix.workloads.bank import BankWorkload
from tests.faults.matrix.workloads.base import Verdict, Workload
from tests.faults.matrix.workloads.bulk import BulkWorkload
from tests.faults.matrix.workloads.cancel import CancelWorkload
from tests.faults.matrix.workloads.clients import Target
from tests.faults.matrix.workloads.copies import CopiesWorkload
from tests.faults.matrix.workloads.large import LargeWorkload
from tests.faults.matrix.workloads.no_retries import NoRetriesWorkload
from tests.faults.matrix.workloads.parts import PartsWorkload
from tests.faults.matrix.workloads.register import RegisterWorkload
from tests.faults.matrix.workloads.serial import SerialWorkload
from tests.faults.matrix.workloads.sessions import SessionsWorkload
from tests.faults.matrix.workloads.sets import AutocommitWorkload, SetWorkload
from tests.faults.matrix.workloads.waiters import WaitersWorkload

WORKLOADS: dict[str, type[Workload]] = {
    each.name: each
    for each in (
        SetWorkload,
        AutocommitWorkload,
        BankWorkload,
        AppendWorkload,
        RegisterWorkload,
        SessionsWorkload,
        CancelWorkload,
        LargeWorkload,
        CopiesWorkload,
        PartsWorkload,
        SerialWorkload,
        NoRetriesWorkload,
        WaitersWorkload,
        BulkWorkload,
    )
}

__all__ = ["WORKLOADS", "Target", "Verdict", "Workload"]
