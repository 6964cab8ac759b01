"""What a member does with its files for a commit, beside many other databases."""

from __future__ import annotations

from collections import Counter
from contextlib import closing

from dqlite_dbapi import Client, connect
from dqlite_node import LocalCluster
from dqlite_node.data.base.reader import read_checkpoint
from dqlite_node.data.directory.file_names import MANIFEST
from dqlite_node.data.log.reader import LocalFiles
from tests.support.launchers import running_first
from tests.support.waiting import wait_until

#: The journal gets a line for each check by the checkpointer, upload, and use of all databases.
_RECORDER = """
import os, sys
from dqlite_dbapi.backup import checkpoint_file
from dqlite_node.archive.writer import ArchiveWriter
from dqlite_node.data.checkpoint.checkpointer import Checkpointer
journal = os.open({!r}, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
def record(event, values):
    if event in ("os.listdir", "os.scandir") and os.path.exists("%s/mark" % values[0]):
        os.write(journal, b"listing\\n")
def count(owner, name, line):
    usual = getattr(owner, name)
    def counted(*values):
        result = usual(*values)
        os.write(journal, line)
        return result
    setattr(owner, name, counted)
count(Checkpointer, "_follow", b"check\\n")
count(ArchiveWriter, "_put", b"upload\\n")
count(checkpoint_file, "_without_repeated_keys", b"parsing\\n")
sys.addaudithook(record)
"""


def _checkpoint(db, directory):
    """Write until the databases have their files, and no closed segment is left for them."""
    while not any(directory.glob("0*-0*")):
        db.execute("INSERT INTO t VALUES (zeroblob(500000))")

    def is_done():
        last = max(int(each.name[-16:]) for each in directory.glob("0*-0*"))
        return read_checkpoint(LocalFiles(directory)).index == last

    wait_until(is_done)


def _uses_of_all_databases(journal, work):
    """Repeat `work` for two checks and two uploads, and count the listings and parsings."""

    def count():
        start = journal.stat().st_size

        def lines():
            return Counter(journal.read_text()[start:].split())

        def is_enough():
            work()
            return min(lines()["check"], lines()["upload"]) >= 2

        wait_until(is_enough, pause=0.02)
        return lines()["listing"] + lines()["parsing"]

    # The end of the checkpoint uses all databases, too, and so do a base backup and a scrub.
    counts = [count()]
    while counts[-1] and len(counts) < 10:
        counts.append(count())
    return min(counts)


def commits_beside_other_databases(site, databases):
    """With an archive; first alone, and then while another member copies the files."""
    journal, archive = site.folder / "journal", site.folder / "archive"
    archive.mkdir()
    options = {"archive": archive, "archive_interval": 0.2}
    launcher = running_first(_RECORDER.format(str(journal)))
    enter = site.stack.enter_context
    [member] = enter(LocalCluster(1, launcher=launcher, **options)).members

    for number in range(databases):
        with closing(connect(member.address, f"tenant{number}", autocommit=True)) as db:
            db.execute("CREATE TABLE t (a)")
    db = enter(closing(connect(member.address, "tenant0", autocommit=True)))
    client = enter(Client(member.address))
    _checkpoint(db, member.data_dir)

    def commit():
        db.execute("INSERT INTO t VALUES (1)")

    def commit_during_a_copy():
        commit()
        client.read_file(member.address, "base/0", 0, 1, len)  # renews a lease on the log

    uses = sum(_uses_of_all_databases(journal, each) for each in (commit, commit_during_a_copy))
    assert {"listing", "parsing"} <= set(journal.read_text().split())  # the recorder works
    assert "base/0" not in (member.data_dir / MANIFEST).read_text()
    site.counts = {"listed_databases": uses * databases}
