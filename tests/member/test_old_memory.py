"""No byte leaves a member that was not written on purpose.

Fresh, freed and reused memory is filled with patterns. No output may contain a run of one; shorter
gaps are found by reading the formats. valgrind also sees the stack, and single bytes anywhere.
"""

from __future__ import annotations

import re
import shutil
import struct
import subprocess
import sys
import zlib
from pathlib import Path

import pytest

from dqlite_dbapi.wire.constants import Request, Response
from dqlite_dbapi.wire.log import read_entries
from dqlite_dbapi.wire.requests import HANDSHAKE
from dqlite_node import Node
from dqlite_node.data.log.packed_segment import _PLAIN
from tests.support.all_requests import REUSED, Trial
from tests.support.compiler import CC
from tests.support.logins import OLD
from tests.support.logs import BARRIER
from tests.support.padding import Reader
from tests.support.ports import reserve_port
from tests.support.raft import APPEND_DELTA, APPEND_ENTRIES, CONNECT, connect_as, message, words
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

FREED, FRESH = b"\xe7", b"\x18"  #: glibc fills fresh memory with the complement
RUN = 6  #: equal bytes; a checksum or a random id does not have so many
PERTURB = f"GLIBC_TUNABLES=glibc.malloc.perturb={FREED[0]}:glibc.malloc.tcache_count=0"
FILLED = ("env", PERTURB, "PYTHONMALLOC=malloc")
#: All but InstallSnapshot: our members copy files instead.
RAFT_MESSAGES = {1, 2, 3, 4, 6, APPEND_DELTA}


def address_of(port):
    return f"127.0.0.1:{port.getsockname()[1]}"


def wait_for_entries(directory, count):
    """Return the content of the first segment when it has so many entries."""
    path = directory / "open-1"
    wait_until(lambda: path.exists() and len(list(read_entries(path.read_bytes(), 1))) == count, 60)
    return path.read_bytes()


def run_trial(folder, launcher, secret):
    with reserve_port() as first, reserve_port() as second:
        trial = Trial(folder, [address_of(first), address_of(second)], launcher, secret)
        trial.run()
    assert set(Request) - trial.requests == (set() if secret else {Request.LOGIN})
    assert {kind for kind, _ in trial.responses} == set(Response)
    return trial


def faults_in(place, reader, *, has_filler=False):
    """`has_filler`: it may have the responses whose purpose is to fill the buffers."""
    patterns = {"fresh": FRESH, "freed": FREED} | ({} if has_filler else {"reused": REUSED})
    runs = {f"{name} memory" for name, byte in patterns.items() if byte * RUN in reader.data}
    return {f"{place}: {fault}" for fault in reader.faults | runs}


def faults_of_responses(trial):
    for kind, body in trial.responses:
        reader = Reader(body)
        reader.response(kind)
        yield from faults_in(Response(kind).name, reader)


def faults_of_copies(trial, copies):
    messages = set()
    assert any(copies.glob("file-*"))
    for path in copies.iterdir():
        reader, kind = Reader(path.read_bytes()), path.name.partition("-")[0]
        # A segment begins like a handshake too, and has a byte of a checksum at that place.
        is_connect = reader.data.startswith(HANDSHAKE) and reader.data[12:13] == bytes([CONNECT])
        if kind == "socket" and is_connect:
            messages |= reader.raft_stream()
            kind = "Raft"
        yield from faults_in(kind, reader, has_filler=kind == "socket")
    assert trial.secret or messages == RAFT_MESSAGES


def faults_of_files(folder):
    for path in filter(Path.is_file, folder.rglob("*")):
        data, *packed = path.read_bytes().split(_PLAIN)
        reader = Reader(data + b"".join(zlib.decompressobj().decompress(each) for each in packed))
        is_log = re.fullmatch(r"open-\d+|\d+-\d+(\.segment|\.parts)?", path.name) and not packed
        if is_log and data:
            reader.segment()
        yield from faults_in("log" if is_log else path.relative_to(folder.parent), reader)


def test_debug_allocator_fills_new_memory_with_a_marker():
    """Otherwise the next test would prove little."""
    program = (
        "from ctypes import *; malloc = CDLL(None).malloc; malloc.restype = c_void_p;"
        " print(string_at(malloc(40), 40).hex())"
    )
    printed = subprocess.check_output([*FILLED, sys.executable, "-c", program], text=True)
    assert bytes.fromhex(printed) == FRESH * 40


@pytest.mark.parametrize("secret", [None, OLD], ids=["open", "secured"])
def test_no_old_memory_is_sent_or_written(tmp_path, secret):
    """With a secret, Raft's messages are encrypted: only an open cluster shows them."""
    library, copies = tmp_path / "output.so", tmp_path / "copies"
    source = Path(__file__).parents[1] / "support/output.c"
    subprocess.run([CC, "-Wall", "-Werror", "-shared", "-fPIC", source, "-o", library], check=True)
    copies.mkdir()
    launcher = (*FILLED, f"LD_PRELOAD={library}", f"OUTPUT_COPIES={copies}")
    trial = run_trial(tmp_path, launcher, secret)
    faults = {*faults_of_responses(trial), *faults_of_copies(trial, copies)}
    for folder in (trial.first.data_dir, trial.second.data_dir, trial.archive):
        faults.update(faults_of_files(folder))
    assert not faults, "\n".join(sorted(faults))


def test_reused_log_write_buffer_puts_no_stale_bytes_on_disk(tmp_path):
    """The headers of many entries take the place of a large entry."""
    with (
        reserve_port() as own,
        reserve_port() as port,
        Node(address_of(port), tmp_path, 2) as follower,
        connect_as(1, own, follower.address) as leader,
    ):
        for previous, count, content in ((0, 1, REUSED * 65536), (1, 1000, bytes(8))):
            headers = struct.pack("<QB3xI", 1, BARRIER, len(content)) * count
            head = words(1, previous, previous, 0, count) + headers + words(0)
            leader.sendall(message(APPEND_ENTRIES, head) + content * count)
            segment = wait_for_entries(tmp_path, previous + count)
    reader = Reader(segment)
    reader.segment()
    assert not reader.faults


@pytest.mark.release
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("secret", [None, OLD], ids=["open", "secured"])
def test_valgrind_finds_nothing_uninitialised_in_system_calls(tmp_path, secret):
    assert shutil.which("valgrind"), "valgrind is missing: apt-get install valgrind"
    options = ("--error-limit=no", "--fair-sched=yes", f"--log-file={tmp_path}/valgrind-%p")
    run_trial(tmp_path, ("env", "PYTHONMALLOC=malloc", "valgrind", *options), secret)
    reports = "".join(path.read_text() for path in tmp_path.glob("valgrind-*"))
    assert reports.count("ERROR SUMMARY") >= 2
    # Behind a gate, libdqlite binds an address without a path; valgrind reads that path anyway.
    faults = re.findall(r"Syscall param (?!socketcall.bind).*\n(?:==\d+==  .*\n)*", reports)
    assert not faults, "\n".join(faults)
