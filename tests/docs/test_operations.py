"""The commands of the pages for operators that need machines, a failure or a mistake."""

from __future__ import annotations

import math
import os
import re
import shlex
import sqlite3
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
import yaml

from dqlite_dbapi import Client, ConnectionLost, NoLeader, connect, parse_options, run_transaction
from dqlite_node import App, LocalCluster, Node
from tests.support.hosts import Hosts
from tests.support.leaders import wait_until_level
from tests.support.reader import CLUSTER, Reader, blocks, shown
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.programs, pytest.mark.timeout(300)]

DOCS = Path(__file__).resolve().parents[2] / "docs"
#: The pages' machines, and the addresses for which `Reader` has ports.
NAMES = {f"db{n + 1}:9001": each for n, each in enumerate(CLUSTER)} | {"new1:9001": "127.0.0.1:1"}
BOOK = "CREATE TABLE book (title); INSERT INTO book VALUES ('Emma')"


def has_the_book(target) -> bool:
    """`target`: a file, or the addresses of a cluster."""
    opened = sqlite3.connect(target) if isinstance(target, Path) else connect(target, "books")
    with closing(opened) as db:
        return db.execute("SELECT title FROM book").fetchall() == [("Emma",)]


def finds_no_leader(addresses) -> bool:
    """Whether a new connection fails, although its reads could be of any age."""
    try:
        connect(addresses, consistency="stale", staleness=math.inf, connect_timeout=0.5).close()
    except NoLeader:
        return True
    return False


class Machines:
    """db1 to db3, numbered from 0. An `App` stands for the service of each."""

    def __init__(self, folder: Path, stack: ExitStack, **options) -> None:
        self.hosts = Hosts(3, folder, stack, **options)
        self.reader = stack.enter_context(Reader(self.hosts.addresses, folder))

    def here(self, number: int, script: str) -> str:
        """Put the test's paths, addresses and user into a script for one machine."""
        paths = {
            "/var/lib/books": str(self.hosts.directories[number]),
            "/mnt/backup/books": str(self.reader.folder / "archive"),
            " books: ": f" {os.getuid()} ",
        }
        for old, new in (NAMES | paths).items():
            script = script.replace(old, new)
        return script

    def run(self, number: int, script: str) -> str:
        """Type a script on one machine; return what it prints."""
        printed = ""
        for line in self.here(number, script).splitlines():
            if line.startswith("systemctl stop books"):
                self.hosts.apps[number].close(0)
            elif line.startswith("systemctl start books"):
                self.hosts.make(number).start()
                self.hosts.apps[number].ready(120)
            else:
                printed += self.reader.run(line)
        return printed

    def add_the_book(self) -> None:
        """Wait for three voters, write a row, and wait until all of them have it."""
        addresses = self.hosts.addresses
        self.wait_for_three_voters()
        with closing(connect(addresses, "books")) as db:
            run_transaction(db, lambda tx: [tx.execute(each) for each in BOOK.split(";")])
        wait_until_level(addresses, 120)

    def wait_for_three_voters(self) -> None:
        with Client(self.hosts.addresses) as client:
            wait_until(lambda: client.health().voters_reachable == 3, 120, 0.1)


@pytest.fixture
def stack():
    with ExitStack() as made:
        yield made


@pytest.fixture
def reader(dqlite_cluster: LocalCluster, dqlite_url: str, tmp_path: Path) -> Reader:
    made = Reader(dqlite_cluster.addresses, tmp_path)
    made.environment["DQLITE_URL"] = dqlite_url
    return made


def test_documented_health_checks_pass_on_a_healthy_cluster(reader: Reader) -> None:
    """A check gives up after a second or two, so each is repeated until it succeeds."""
    name = "tests/docs/test_operations.py::test_documented_health_checks_pass_on_a_healthy_cluster"
    pages = (DOCS / "guide" / "operate.md", DOCS / "topics" / "failures.md")
    lines = [
        line for p in pages for b in blocks(p) if b.test == name for line in b.code.splitlines()
    ]
    assert len(lines) > 5
    reader.run(f'dqlite-py sql - "{BOOK}"')  # for --read
    for line in dict.fromkeys(lines):
        if "doctor" in line:  # its status is 1 if it has advice for this machine
            assert "## Advice" in reader.run(f"{line} || test $? = 1")
        else:
            reader.run(f"until {line}\ndo test $SECONDS -lt 60; done")


def test_the_alerts_use_metrics_that_the_reference_lists() -> None:
    (group,) = yaml.safe_load(shown("observe", "groups:"))["groups"]
    used = {name for rule in group["rules"] for name in re.findall(r"dqlite_\w+", rule["expr"])}
    listed = re.findall(r"`(dqlite_\w+)`", (DOCS / "reference" / "metrics.md").read_text("utf-8"))
    assert len(used) > 10
    assert used <= set(listed)


def test_documented_command_terminates_a_session(reader: Reader, dqlite_url: str) -> None:
    name = parse_options(dqlite_url).database
    with closing(connect(dqlite_url)) as db, Client(dqlite_url) as client:
        db.execute("BEGIN IMMEDIATE")
        db.execute("CREATE TABLE t (a)")

        def held():
            return [lock for lock in client.write_locks() if lock.database == name]

        wait_until(held, 60)
        reader.run(re.sub(r"\d{19}", str(held()[0].session), shown("failures", "terminate")))
        with pytest.raises(ConnectionLost):
            db.execute("SELECT * FROM t")


def test_documented_commands_add_and_remove_a_member(tmp_path: Path) -> None:
    patient = {"network_latency_ms": 400}
    with LocalCluster(1, **patient) as cluster, Client(cluster.addresses) as client:
        reader = Reader(cluster.addresses, tmp_path)
        reader.environment["DQLITE_URL"] = f"dqlite://{cluster.addresses[0]}"
        address = reader.run("echo 127.0.0.1:9004").strip()
        add, remove = shown("operate", "cluster add").splitlines()
        with closing(Node(address, tmp_path / "fourth", 4, **patient)) as node:
            node.start()
            assert "is a voter" in reader.run(add)
            assert "is a standby" in reader.run(shown("operate", "cluster weight"))
            reader.run(remove)
            assert len(client.cluster()) == 1


def test_documented_nightly_backup_can_be_restored(
    cluster: LocalCluster, database: str, tmp_path: Path
) -> None:
    """The unit's command, as systemd expands it, and the restore of its file."""
    reader = Reader(cluster.addresses, tmp_path)
    with closing(connect(cluster.addresses, database)) as db:
        db.executescript(BOOK)
    unit = dict(
        re.findall(r"^(ExecStart|Environment(?==')).(.*)", shown("backup", "[Timer]"), re.M)
    )
    script = f"env {unit['Environment']} {unit['ExecStart']}\n"
    script += "[ -e Mon.db ] || mv ./*.db Mon.db\n"
    script += shown("recovery", "Mon.db").replace("9001/books", f"9001/{database}_again")
    changes = {"/opt/books/bin/": "", "/var/lib/books-backup": ".", "/books?": f"/{database}?"}
    for old, new in (NAMES | changes | {"$$": "$", "%%": "%"}).items():
        script = script.replace(old, new)
    assert "1 rows in 1 tables" in reader.run(script)


@pytest.mark.parametrize(
    ("mistake", "words"),
    [
        ("DELETE FROM orders WHERE id > 5", "--table orders"),
        ("DROP TABLE orders", "--table orders"),
        ("UPDATE orders SET price = 0", "dqlite-py undo"),
    ],
)
def test_documented_restore_undoes_an_accidental_change(
    reader: Reader, dqlite_url: str, mistake: str, words: str
) -> None:
    with closing(connect(dqlite_url, autocommit=True)) as db:
        db.execute("CREATE TABLE orders (id INTEGER PRIMARY KEY, price REAL)")
        rows = [(number, number / 3 if number else None) for number in range(50)]
        db.executemany("INSERT INTO orders VALUES (?, ?)", rows)
        db.execute(mistake)
        moment = time_before_mistake(reader, dqlite_url)
        reader.run(f"T={shlex.quote(moment)}\n{shown('go-back', words)}")
        assert db.execute("SELECT * FROM orders").fetchall() == rows


def test_documented_repair_copies_old_values_and_keeps_later_changes(reader, dqlite_url):
    with closing(connect(dqlite_url, autocommit=True)) as db:
        db.execute("CREATE TABLE orders (id INTEGER PRIMARY KEY, price)")
        rows = list(enumerate([None, "", b"\xff", 1 / 3, *range(30)]))
        db.executemany("INSERT INTO orders VALUES (?, ?)", rows)
        db.execute("UPDATE orders SET price = 0")
        db.execute("UPDATE orders SET price = 99 WHERE id = 10")
        rows[10] = (10, 99)

        moment = time_before_mistake(reader, dqlite_url)
        reader.save("repair.py", shown("go-back", "sqlite3.connect"))
        reader.run(f"T={shlex.quote(moment)}\n{shown('go-back', '- old.db')}\npython repair.py")
        assert db.execute("SELECT * FROM orders").fetchall() == rows


def test_documented_restore_of_a_database_ignores_the_files_of_an_earlier_try(reader, dqlite_url):
    recipe = shown("go-back", "present.db") + shown("go-back", "--overwrite")
    with closing(connect(dqlite_url, autocommit=True)) as db:
        db.execute("CREATE TABLE orders (price)")
        for count in (30, 60):
            db.executemany("INSERT INTO orders VALUES (?)", [(5,)] * 30)
            db.execute("UPDATE orders SET price = 0")
            reader.run(f"T={shlex.quote(time_before_mistake(reader, dqlite_url))}\n{recipe}")
            assert db.execute("SELECT * FROM orders").fetchall() == [(5,)] * count
    assert len(list(reader.folder.rglob("present.db"))) == 2


def test_documented_return_to_a_file_keeps_its_later_rows_when_repeated(reader):
    reader.save("app.py", shown("any-program", "INSERT INTO runs"))
    reader.run('URL=$DQLITE_URL; dqlite-py run --link "app.db=$URL" python app.py')
    recipe = shown("any-program", "dumped.db")
    assert "run 2" in reader.run(recipe)
    assert "app.db is a SQLite file" in reader.run(recipe)
    assert "run 3" in reader.run("python app.py")


def test_documented_return_to_a_copied_directory_needs_the_name_of_the_copy(reader):
    sql = "dqlite-py sql 'dqlite:///shop?dir=data' --format csv"
    reader.run(f"{sql} 'CREATE TABLE t AS SELECT 1 AS a'")
    name = reader.run(shown("directory", "mktemp"))
    reader.run(f"{sql} 'UPDATE t SET a = 2'")

    go_back = shown("directory", ".replaced")
    for wrong in ("unset BACKUP", "BACKUP=mistyped"):
        reader.run(f"{wrong}; ! (\n{go_back}\n)")
        assert reader.run(f"{sql} 'SELECT a FROM t'").split() == ["a", "2"]
    reader.run(f"{name}\n{go_back}")
    assert reader.run(f"{sql} 'SELECT a FROM t'").split() == ["a", "1"]


def time_before_mistake(reader, url):
    name = parse_options(url).database
    history = reader.run("dqlite-py history - --most 1000").splitlines()
    return [line.split("|")[1].strip() for line in history if f" {name} " in line][-1]


def test_documented_recovery_restores_a_cluster_that_lost_its_quorum(
    tmp_path: Path, stack: ExitStack
) -> None:
    machines = Machines(tmp_path, stack)
    hosts, empty = machines.hosts, shown("recovery", "books.old")
    hosts.start()
    machines.add_the_book()
    db = stack.enter_context(
        closing(connect(hosts.addresses, "books", consistency="stale", staleness=math.inf))
    )
    for app in hosts.apps[1:]:
        app.close(0)

    # What the troubleshooting page says about reads without a quorum.
    wait_until(lambda: finds_no_leader(hosts.addresses), 120)
    machines.reader.save("query.py", shown("failures", "snapshot("))
    assert machines.reader.run("python query.py 2>&1").endswith("[('Emma',)]\n")
    assert db.execute("SELECT title FROM book").fetchall() == [("Emma",)]

    assert "log term" in machines.run(0, shown("recovery", "--dry-run"))
    machines.run(0, shown("recovery", "recover /var/lib/books\nsystemctl"))
    machines.run(1, shown("recovery", "lost.db") + shown("failures", "copy.db"))
    for number in (1, 2):
        machines.run(number, empty)
    machines.wait_for_three_voters()
    machines.run(2, shown("recovery", "given-up.db"))
    assert all(has_the_book(tmp_path / f"{name}.db") for name in ("lost", "copy", "given-up"))


def test_documented_recovery_keeps_the_data_when_addresses_change(
    tmp_path: Path, stack: ExitStack
) -> None:
    machines = Machines(tmp_path, stack)
    hosts = machines.hosts
    hosts.start()
    machines.add_the_book()
    hosts.apps[2].close()
    machines.run(0, shown("recovery", "cluster remove"))
    machines.run(2, "systemctl start books\n" + shown("recovery", "older-copy"))
    assert has_the_book(tmp_path / "old.db")

    for app in hosts.apps:
        app.close(0)
    machines.run(0, shown("recovery", "--drop-damaged") + shown("recovery", "--address new1"))
    hosts.addresses = [machines.run(0, "echo new1:9001").strip()]
    machines.run(0, "systemctl start books")
    assert has_the_book(hosts.addresses)


def test_documented_restore_rebuilds_a_lost_cluster_from_its_archive(
    tmp_path: Path, stack: ExitStack
) -> None:
    (tmp_path / "archive").mkdir()
    machines = Machines(tmp_path, stack, archive=str(tmp_path / "archive"))
    hosts = machines.hosts
    with Reader(hosts.addresses, tmp_path) as service:
        service.run(machines.here(0, shown("continuous-backup", "--archive")).rstrip() + " &")
        hosts.start([1, 2])
        machines.add_the_book()
        read = "dqlite-py restore ./archive --at now --database books --sql 'SELECT * FROM book'"
        service.run(f"until {read} | grep Emma; do test $SECONDS -lt 120; done")
        for app in hosts.apps[1:]:
            app.close(0)
    machines.reader.run("rm -r host0 host1 host2")

    machines.run(0, shown("continuous-backup", "history /mnt"))
    machines.run(0, shown("continuous-backup", "--at now --address"))
    machines.run(0, shown("continuous-backup", "chown"))
    assert has_the_book(tmp_path / "books.db")
    assert has_the_book(hosts.addresses[:1])
    machines.run(0, shown("forks", "assign-archive"))
    assert list(tmp_path.glob("archive/*/owner"))


def test_documented_steps_end_a_fork(tmp_path: Path) -> None:
    archive = tmp_path / "archive"
    archive.mkdir()
    reader = Reader([], tmp_path)

    def commit(directory: str, script: str) -> None:
        url = f"dqlite:///books?dir={tmp_path / directory}"
        with closing(connect(url, member_options={"archive": str(archive)})) as db:
            db.executescript(script)
        App(tmp_path / directory).close()

    commit("production", BOOK)
    reader.run("cp -a production staging && rm staging/member.dqlite/member.last-archive")
    commit("staging", "UPDATE book SET title = 'Trial'")
    commit("production", "UPDATE book SET title = 'Persuasion'")

    check, query = (
        shown("forks", words).replace("/mnt/backup/books", str(archive)).strip()
        for words in ("--check", "--sql")
    )
    listed = reader.run(f"! {check} 2>&1")
    assert "has forked" in listed
    assert "Persuasion" in reader.run(query)
    (assign,) = re.findall(r"/branch-1 from \S+/production.*\(to keep it: `(.+)`\)", listed)
    reader.run(assign)
    assert "Persuasion" in reader.run(query.replace("/branch-1", ""))

    commit("production", "UPDATE book SET title = 'Sanditon'")
    assert "intact" in reader.run(check)
    assert "Sanditon" in reader.run(query.replace("/branch-1", ""))
