"""What one release has undone, another does not undo again."""

from __future__ import annotations

import subprocess
import sys

import pytest

from dqlite_node import LocalCluster
from tests.node.cli.test_undo import Shop
from tests.releases.builds import UNDO_RECORDS
from tests.releases.marks import each_release

SCHEMA = """
CREATE TABLE item (id INTEGER PRIMARY KEY, price);
WITH n (i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT 200)
INSERT INTO item SELECT i, 1 FROM n;
"""
MISTAKE = "UPDATE item SET price = 100"


@each_release(UNDO_RECORDS)
@pytest.mark.parametrize("first", ["release", "today"])
def test_record_of_an_undo_that_left_a_row_counts_in_both_directions(release, python_of, first):
    pythons = [python_of(release), sys.executable]
    if first == "today":
        pythons.reverse()

    with LocalCluster(1) as cluster:
        shop = Shop(cluster, "shop", SCHEMA, MISTAKE)
        undo = ["-m", "dqlite_dbapi", "undo", shop.url, "--at", shop.at, "--yes"]
        shop.sql("UPDATE item SET price = 7 WHERE id = 1")
        subprocess.run([pythons[0], *undo], capture_output=True, check=True)
        assert shop.sql("SELECT sum(price) FROM item") == [(7 + 199,)]

        shop.sql("UPDATE item SET price = 100 WHERE id = 2")  # on purpose, this time
        again = subprocess.run([pythons[1], *undo], capture_output=True, text=True, check=False)
        assert "already" in again.stdout + again.stderr
        assert shop.sql("SELECT sum(price) FROM item") == [(7 + 100 + 198,)]
