"""`benchmarks/age.py` still runs, and counts what it says."""

from __future__ import annotations

import re

import pytest
from click.testing import CliRunner

from benchmarks import age, archive_requests
from dqlite_node.archive.store import FolderStore
from tests.releases.builds import reason_to_skip

pytestmark = pytest.mark.release


def run(*words):
    done = CliRunner().invoke(age.main, ["--megabytes", "1", *words], catch_exceptions=False)
    assert done.exit_code == 0 or "above the goal" in done.output, done.output
    return done.output


def test_folder_archive_requests_are_counted_like_object_store_requests(tmp_path):
    store, record = FolderStore(tmp_path), tmp_path / "record"
    (tmp_path / "a").mkdir()
    for number in range(1000):
        (tmp_path / "a" / str(number)).touch()
    with archive_requests.recording(record):
        store.create("a/new", b"")
        store.read("a/new")
        store.remove([])
        assert archive_requests.take(record).total() == 2
        store.remove(store.names("a/"))
        assert archive_requests.take(record).total() == 2 + 2


def test_figures_for_a_week_are_extrapolated_linearly_from_two_sizes():
    young = age.Age(age.WEEK // 4, 110, 1100, 0, 0.0, None, None, None)
    old = age.Age(age.WEEK // 2, 120, 1200, 0, 0.5, None, None, None)
    assert age.extrapolate(young, old, 2.0) == (140, 1400, 2.5 * age.WEEK)


def test_benchmark_shows_that_archive_segments_are_merged_as_they_accumulate():
    output = run("--segments", "500", "2500", "--seconds", "2", "--updates")
    (files,) = re.findall(r"\| files \| ([\d,]+) \| ([\d,]+) \|", output)
    young, old = (int(each.replace(",", "")) for each in files)
    assert young > 500
    assert old < 1200
    assert "a week at 2 commits a second" in output


def test_an_archive_of_an_earlier_release_is_merged():
    if reason := reason_to_skip(age.EARLIER.commit):
        pytest.skip(reason)
    output = run("--segments", "100", "3000", "--earlier")
    before, after = (int(e.replace(",", "")) for e in re.findall(r"([\d,]+) files", output))
    assert before > 3000
    assert after < 1200
