"""`dqlite-py bench` works as in the first release."""

from __future__ import annotations

import re


def test_bench_prints_five_figures_and_drops_its_table(run, url):
    done = run("bench", url, "--count", 5, "--connections", 2)
    assert done.exit_code == 0, done.stderr
    assert "┃ median ms ┃ 95 % below ms ┃ calls/s ┃" in done.stdout
    rows = re.findall(r"│ (.+?) +│ (\d+\.\d{3}) +│ (\d+\.\d{3}) +│ \d+ +│", done.stdout)
    names = ["connect", "SELECT 1", "INSERT", "SELECT 1, 2 connections", "INSERT, 2 connections"]
    assert [name for name, _, _ in rows] == names
    assert all(0 < float(median) <= float(percentile) for _, median, percentile in rows)
    assert run("sql", url, "SELECT name FROM sqlite_master", "--format", "json").stdout == "[]\n"


def test_bench_is_not_listed_in_the_help(run):
    listed = run("--help").stdout
    assert ("doctor" in listed, "bench" in listed) == (True, False)
