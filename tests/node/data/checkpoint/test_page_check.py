"""Pages are compared with their checksums: at a start, and in the background."""

from __future__ import annotations

import os
import random
import threading
from types import SimpleNamespace

import pytest

from dqlite_dbapi.wire.log import PAGE
from dqlite_node import NodeStartError
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.replica.page_repair import PageRepairer
from dqlite_node.data.base.checkpoint_record import CheckpointRecord
from dqlite_node.data.base.database_file import DatabaseFile
from dqlite_node.data.checkpoint import page_check
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.checkpoint.page_check import RANGE_PAGES, SUSPECT_FILE, Damage, StoredDatabase
from dqlite_node.process.scrubber import Scrubber
from dqlite_node.settings import Settings

PAGES = 3 * RANGE_PAGES + 7
MARK = CheckpointRecord(5, 1, 5, databases=("app",))


@pytest.fixture
def file(tmp_path):
    (tmp_path / "base").mkdir()
    (tmp_path / "base" / "mark").write_bytes(MARK.to_json())
    content = bytearray(random.Random(1).randbytes(PAGES * PAGE))
    content[28:32] = PAGES.to_bytes(4, "big")
    with DatabaseFile(tmp_path / "base" / "0") as written:
        written.write(1, bytes(content))
    return StoredDatabase.at(Base(tmp_path), "app")


@pytest.fixture
def repairer(file, tmp_path):
    settings = Settings("127.0.0.1:1", "", str(tmp_path), None, 1)
    return PageRepairer(settings, MemberList(settings))


@pytest.fixture
def a_round(repairer, tmp_path):
    keeper = SimpleNamespace(lock=threading.Lock(), directory=tmp_path)
    scrubber, clock = Scrubber(keeper, repairer, bool, threading.Event()), [1e12]

    def run():
        clock[0] += 1e6
        for _ in range(PAGES // RANGE_PAGES + 2):
            scrubber.tick(clock[0])

    return run


def flip(path, offset):
    with path.open("r+b") as file:
        byte = os.pread(file.fileno(), 1, offset)
        os.pwrite(file.fileno(), bytes([byte[0] ^ 1]), offset)


@pytest.mark.parametrize("seed", range(5))
def test_exactly_the_changed_pages_are_found(file, seed):
    chance = random.Random(seed)
    pages = sorted({1 + seed, RANGE_PAGES + seed, PAGES, *chance.sample(range(1, PAGES), 5)})
    for number in pages:
        path, size = chance.choice([(file.path, PAGE), (file.sums_path, 4)])
        flip(path, (number - 1) * size + chance.randrange(size))
    assert list(Damage.of(file.compare_all()).pages) == pages


def test_truncation_of_both_database_and_checksum_file_is_detected(file):
    os.truncate(file.path, 10 * PAGE)
    os.truncate(file.sums_path, 10 * 4)
    damage = Damage.of(file.compare_all())
    assert list(damage.pages) == list(range(11, PAGES + 1))
    assert "sizes do not match" in damage.problem


def test_start_checks_all_pages_only_if_damage_is_suspected(file, repairer, monkeypatch):
    monkeypatch.setattr(page_check, "STARTUP_PAGES", RANGE_PAGES + 10)
    flip(file.path, (PAGES - 1) * PAGE)
    repairer.examine()
    file.path.with_name(SUSPECT_FILE).write_text("anything")
    for _ in range(2):  # the second time it knows where to look
        with pytest.raises(NodeStartError, match=f"page {PAGES} does not.*recover --drop-damaged"):
            repairer.examine()
    flip(file.path, (PAGES - 1) * PAGE)
    repairer.examine()
    assert not file.path.with_name(SUSPECT_FILE).exists()


def test_sole_member_reports_a_damaged_page_found_by_the_scrubber(file, repairer, a_round):
    a_round()
    assert repairer.trouble == ""
    flip(file.path, 600 * PAGE)
    a_round()
    assert "page 601 does not match" in repairer.trouble
    assert "recover --drop-damaged" in repairer.trouble
    assert "page 601 of database 'app'" in file.path.with_name(SUSPECT_FILE).read_text()


def test_no_snapshot_for_other_programs_has_a_damaged_page(file, repairer, tmp_path):
    flip(file.path, 600 * PAGE)
    with pytest.raises(NodeStartError, match="does not match its checksum"):
        Base(tmp_path).write_snapshot()
    keeper = SimpleNamespace(lock=threading.Lock(), directory=tmp_path)
    Scrubber(keeper, repairer, bool, threading.Event()).tick(0.0)  # long before its first round
    assert "page 601 does not match" in repairer.trouble


def test_page_of_an_unfinished_checkpoint_is_not_reported_as_damaged(file, repairer, a_round):
    file.path.with_name("mark").write_bytes(MARK.up_to(6).to_json())
    flip(file.path, 600 * PAGE)
    a_round()
    assert repairer.damage is None
