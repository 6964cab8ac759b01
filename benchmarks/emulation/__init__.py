"""An emulated disk and network link for each of three servers, with counters of their use."""

from __future__ import annotations

import mmap
import os
import shutil
import struct
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from benchmarks.contestants import compiled
from benchmarks.processes import cleanup, companion, run
from dqlite_node.local_cluster import reserve_port

SERVERS = 3
DISK_SIZE = 20 << 30  #: bytes of a sparse image
#: Options for `mkfs`. Without this one, ext4 would write zeros during the first turns.
FILE_SYSTEMS = {"ext4": ("-E", "assume_storage_prezeroed=1"), "xfs": ()}

# The two parts of `struct shared` in shared.h.
_CONDITIONS = struct.Struct("6d")
_LINK_BYTES = struct.Struct(f"{SERVERS}d")

# Columns of a block device's `stat` file.
_SECTORS_WRITTEN = 6
_FLUSHES = 15

_SECTOR_SIZE = 512
_CAP_SYS_ADMIN = 1 << 21


class Conditions(NamedTuple):
    """How slow disks and links are. Times are in seconds, and 0 means no delay or limit."""

    write_time: float = 0
    flush_time: float = 0
    writes_per_second: float = 0
    disk_bytes_per_second: float = 0
    round_trip: float = 0
    link_bytes_per_second: float = 0

    @property
    def emulates_disk(self) -> bool:
        """Whether the servers get other disks than the machine's own."""
        return bool(self.write_time or self.flush_time)


LOCAL = Conditions()
_NETWORK = Conditions(round_trip=0.00075, link_bytes_per_second=50e6)
FLUSH = _NETWORK._replace(flush_time=0.002)
#: A cloud's usual volume, which has no cache to flush.
VOLUME = _NETWORK._replace(write_time=0.001, writes_per_second=3000, disk_bytes_per_second=125e6)


def missing_for_disks(file_system: str) -> str | None:
    """Return what this process lacks to emulate disks, if anything."""
    status = Path("/proc/self/status").read_text(encoding="utf-8")
    capabilities = int(status.partition("CapEff:")[2].split()[0], 16)
    if os.geteuid() != 0 or not capabilities & _CAP_SYS_ADMIN:
        return "root, with CAP_SYS_ADMIN"

    for device in ("/dev/fuse", "/dev/loop-control"):
        if not os.access(device, os.W_OK):
            return device
    for program in ("mount", "losetup", f"mkfs.{file_system}"):
        if shutil.which(program) is None:
            return f"{program}, which `make ready-disks` installs"
    return None


def free_ports(stack: ExitStack) -> list[int]:
    """Return a port for each server, reserved until `stack` closes."""
    return [stack.enter_context(reserve_port()).getsockname()[1] for _ in range(SERVERS)]


class Emulation:
    """The disks and links of one side. They have no delays before `slow_down`."""

    def __init__(
        self, folder: Path, stack: ExitStack, conditions: Conditions, file_system: str = "ext4"
    ) -> None:
        """Make the `disks` inside `folder`. `stack` removes the mounts and ends the processes."""
        self.folder = folder
        self.disks = [folder / f"disk{number}" for number in range(SERVERS)]
        self._stack = stack
        self._conditions = conditions
        self._devices: list[Path] = []  # in /sys

        self._shared_path = folder / "shared"
        self._shared_path.write_bytes(bytes(_CONDITIONS.size + _LINK_BYTES.size))
        with self._shared_path.open("r+b") as file:
            self._shared = stack.enter_context(mmap.mmap(file.fileno(), 0))

        for disk in self.disks:
            disk.mkdir()
            if conditions.emulates_disk:
                self._mount(disk, file_system)

    def links_to(self, ports: Sequence[int]) -> Sequence[int]:
        """Return the ports that lead to these three through the network. Call it only once."""
        if not self._conditions.round_trip:
            return ports

        entrances = free_ports(self._stack)
        pairs = zip(entrances, ports, strict=True)
        self._start("network", *(port for pair in pairs for port in pair))
        return entrances

    def slow_down(self) -> None:
        """Switch the delays and limits on."""
        _CONDITIONS.pack_into(self._shared, 0, *self._conditions)

    def speed_up(self) -> None:
        """Switch them off, for work whose time is not measured."""
        _CONDITIONS.pack_into(self._shared, 0, *LOCAL)

    def counters(self) -> dict[str, float]:
        """Return the use of the first disk, and the mean of the other links, where emulated."""
        counters: dict[str, float] = {}
        if self._devices:
            columns = (self._devices[0] / "stat").read_text(encoding="ascii").split()
            counters["flushes"] = int(columns[_FLUSHES])
            counters["disk_bytes"] = int(columns[_SECTORS_WRITTEN]) * _SECTOR_SIZE
        if self._conditions.round_trip:
            _, *followers = _LINK_BYTES.unpack_from(self._shared, _CONDITIONS.size)
            counters["follower_bytes"] = sum(followers) / len(followers)
        return counters

    def _mount(self, disk: Path, file_system: str) -> None:
        image = disk.with_suffix(".image")
        run("truncate", f"--size={DISK_SIZE}", image)
        run(f"mkfs.{file_system}", "-q", *FILE_SYSTEMS[file_system], image)

        # Unmounting frees the loop device, which in turn ends the emulator.
        self._start("disk", image)
        self._stack.enter_context(cleanup('umount --lazy --quiet "$@"', disk, image))
        run("mount", "-t", file_system, "-o", "loop", image, disk)

        # Without direct I/O, the loop device would wait for each write before it sends the next.
        device = Path(run("findmnt", "--noheadings", "--output=SOURCE", disk))
        run("losetup", "--direct-io=on", device)
        self._devices.append(Path("/sys/block", device.name))

    def _start(self, name: str, *arguments: object) -> None:
        source = Path(__file__).with_name(f"{name}.c")
        program = compiled(source, ["cc", "-O2"], f"{source.name} does not compile")
        process = self._stack.enter_context(companion(program, self._shared_path, *arguments))
        if process.stdout.readline() != "ready\n":
            raise OSError(f"the emulated {name} did not start")
