"""A shop that was written for 0.7.0 takes the changelog's steps to 0.8.0, while it sells.

programs/shop is the service. It runs by the checklist of 0.7.0, and with a plain URL on an open
cluster. The comments name the steps of "Upgrade from 0.7.0".
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import textwrap
from contextlib import ExitStack, closing
from pathlib import Path

import alembic
import pytest

from dqlite_dbapi import Client, connect
from tests.releases.builds import PROGRAMS, ROOT, release_of, run
from tests.releases.machines import MACHINES, Site
from tests.releases.marks import BUILD_TIMEOUT
from tests.support.reader import blocks, quoted
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.release, pytest.mark.root, BUILD_TIMEOUT]

WRITTEN_FOR = release_of("0.7.0")
CHANGELOG = ROOT / "CHANGELOG.md"
NEW = sys.executable
NEW_CHECK = """
from alembic import op

revision, down_revision = "check", "first"

def upgrade():
    with op.batch_alter_table("orders") as batch:
        batch.drop_constraint("adds_up")
        batch.create_check_constraint("adds_up", "total = net + tax")
"""
TIMES = """
import sqlalchemy as sa
from alembic import op

revision, down_revision = "times", "indexes"

def upgrade():
    op.alter_column("orders", "pickup", type_=sa.DateTime, dqlite_using="pickup")
    op.alter_column("customers", "joined", type_=sa.DateTime, dqlite_using="joined")
"""


class Shop:
    """The service, in the current folder. Its programs get their URL from $SHOP_URL."""

    def __init__(self, site, stack, options):
        self.site, self.old = site, site.old
        self._stack = stack
        self._sellers = 0
        self.sold = []
        first, *others = site.addresses
        self.url = f"dqlite://{first}/store?host=" + "&host=".join(others) + options
        self.login = {}

        shutil.copytree(PROGRAMS / "shop", ".", dirs_exist_ok=True)
        shutil.copy(Path(alembic.__file__).parent / "templates/generic/script.py.mako", ".")
        Path("versions").mkdir()
        Path("alembic.ini").write_text("[alembic]\nscript_location = .\n")

    def _environment(self):
        variables = {**os.environ, "SHOP_URL": self.url, **self.login}
        if self.login:
            del variables["DQLITE_SECRET_FILE"]
        return variables

    def run(self, *command):
        """Return what one of the shop's programs prints."""
        return run(*command, env=self._environment())

    def doctor(self):
        """Return what the new `doctor` prints for the shop's URL, whatever its exit status."""
        command = [NEW, "-m", "dqlite_dbapi", "doctor", self.url]
        options = {"env": self._environment(), "stdout": subprocess.PIPE, "text": True}
        return subprocess.run(command, check=False, **options).stdout

    def migrate(self, python, autogenerate=None):
        """Apply all revisions; first write one with the id `autogenerate`."""
        if autogenerate:
            self.run(
                python, "-m", "alembic", "revision", "--autogenerate", "--rev-id", autogenerate
            )
        self.run(python, "-m", "alembic", "upgrade", "head")

    def query(self, sql):
        """Return the rows of a statement that an operator types."""
        with closing(connect(self.site.addresses, "store", autocommit=True)) as connection:
            cursor = connection.execute(sql)
            return cursor.fetchall() if cursor.description else []

    def start_selling(self, python):
        """Start a seller that ends at its first error; return the function that stops it."""
        first, self._sellers = self._sellers * 100_000 + 1, self._sellers + 1
        command = [python, "service.py", "sell", str(first)]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        process = self._stack.enter_context(
            subprocess.Popen(command, env=self._environment(), **pipes)
        )
        self._stack.callback(process.kill)

        def wait_for_orders():
            sql = f"SELECT count(*) FROM orders WHERE number - {first} BETWEEN 0 AND 99999"
            wanted = self.query(sql)[0][0] + 6
            wait_until(lambda: process.poll() or self.query(sql)[0][0] >= wanted, 90, 0.1)

        def stop():
            wait_for_orders()
            output, _ = process.communicate(timeout=90)
            assert process.returncode == 0
            self.sold.append(range(first, first + int(output)))

        wait_for_orders()
        return stop

    def report(self, python):
        """Return all that the shop shows, after it has checked the values of each order."""
        return json.loads(self.run(python, "service.py", "report"))

    def delete_orphans(self):
        """Return how many rows `PRAGMA foreign_key_check` has listed."""
        orphans = self.query("PRAGMA foreign_key_check")
        for table, rowid, *_ in orphans:
            self.query(f"DELETE FROM {table} WHERE rowid = {rowid}")
        return len(orphans)


@pytest.fixture
def open_shop(tmp_path, python_of):
    """Starts the members and the shop of 0.7.0, with these options at the end of its URL."""
    with ExitStack() as stack:
        yield lambda options: Shop(Site(tmp_path, python_of(WRITTEN_FOR), stack), stack, options)


def upgrade(shop, *variables, before_programs=lambda: None):
    """Fill the shop with 0.7.0 and upgrade it. `variables` are those of the new members."""
    shop.migrate(shop.old, autogenerate="first")
    shop.run(shop.old, "till.py")
    shop.run(shop.old, "service.py", "raise_prices")
    stop_old = shop.start_selling(shop.old)
    before, stored = shop.report(shop.old), shop.run(shop.old, "till.py")

    for number in MACHINES:  # 3
        shop.site.restart(number, *variables)

    before_programs()  # 4
    assert "adds_up" in shop.doctor()
    Path("versions/check.py").write_text(NEW_CHECK)
    shop.migrate(NEW)
    unrounded = quoted(CHANGELOG, "SELECT id FROM t WHERE abs(").replace(" t ", " products ")
    assert len(shop.query(unrounded)) == 3
    assert shop.report(NEW)["prices"] != before["prices"]
    shop.run(shop.old, "service.py", "store_prices")
    assert shop.query(unrounded) == []

    stop_new = shop.start_selling(NEW)  # 5
    stop_old()
    shop.delete_orphans()

    with pytest.raises(RuntimeError, match="one_email"):  # 6
        shop.run(NEW, "-m", "alembic", "check")
    duplicates = quoted(CHANGELOG, "SELECT group_concat(id)").replace(" t ", " customers ")
    assert shop.query(duplicates) == []
    shop.migrate(NEW, autogenerate="indexes")
    shop.run(NEW, "-m", "alembic", "check")
    stop_new()

    after = check_all_orders(shop, NEW)
    assert after["prices"] == before["prices"]
    assert all(each in after["orders"] for each in before["orders"] if each[0] % 5 != 4)
    assert shop.run(NEW, "till.py") == stored
    run(NEW, "-m", "dqlite_dbapi", "cluster", "verify", ",".join(shop.site.addresses))


def check_all_orders(shop, python):
    """Assert that each confirmed order is there once, unless its customer has left."""
    report = shop.report(python)
    kept = [n for sold in shop.sold for n in sold if n % 5 != 4 or n + 1 not in sold]
    assert [number for number, *_ in report["orders"]] == kept
    assert report["bags"] == sum(map(len, shop.sold))
    assert shop.query("PRAGMA foreign_key_check") == []
    print(f"{report['bags']} confirmed orders, each stored once and read as it was placed")
    return report


def test_a_shop_that_follows_the_checklist_is_upgraded(open_shop, secret_file, monkeypatch):
    monkeypatch.setenv("CHECKLIST", "1")
    monkeypatch.setenv("DQLITE_SECRET_FILE", secret_file)
    shop = open_shop("&foreign_keys=true&timezone=utc&ilike=unicode")
    with Client(shop.site.addresses, timeout=60) as client:
        shop.login = {"DQLITE_PASSWORD": client.add_user("store", databases=["store"])}
    shop.url = shop.url.replace("//", "//store@")
    upgrade(shop)


def test_a_shop_with_a_plain_url_on_an_open_cluster_is_upgraded(open_shop):
    shop = open_shop("")

    def prepare():
        assert shop.delete_orphans()
        shop.url += "&timezone=naive"

    upgrade(shop, "DQLITE_INSECURE=1", before_programs=prepare)

    # "Times" of upgrade.md, with the programs stopped.
    page = ROOT / "docs" / "topics" / "upgrade.md"
    (code,) = (each.code for each in blocks(page, "python") if "local_times" in each.test)
    for shown, ours in ("users", "orders"), ("seen", "placed"), ("Europe/London", "Europe/Berlin"):
        code = code.replace(shown, ours)
    Path("versions/times.py").write_text(TIMES + textwrap.indent(code, "    "))
    shop.url = shop.url.removesuffix("&timezone=naive")
    shop.migrate(NEW)
    shop.start_selling(NEW)()
    shop.run(NEW, "-m", "alembic", "check")
    assert "timezone=utc" not in shop.doctor()
    check_all_orders(shop, NEW)

    shop.url += "&timezone=utc&foreign_keys=true"  # "Go back to 0.7.0"
    shop.start_selling(shop.old)()
    check_all_orders(shop, shop.old)

    shop.url = shop.url.replace("/store", "/fresh").partition("&timezone")[0]
    shop.migrate(NEW)  # the same revisions on a new database
    shop.run(NEW, "-m", "alembic", "check")
