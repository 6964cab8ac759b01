"""What is measured: one table of cases, each with those who take turns in it."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

from benchmarks.contestants import SCRIPTS, baseline_of
from benchmarks.worlds import World

FREE = World()
PINNED = World(pinned=True)
DISK = World(disk=True)
THREE = World(3)
THREE_DISK = World(3, disk=True)
ENGINE_DIALER = World(3, dialer="engine")

SYNC = ("C", "raw Python", "go-dqlite", "dqlite-dbapi", "driver")
ASYNC = ("raw asyncio", "dqlite-dbapi asyncio", "driver asyncio")
LINEARIZABLE = "driver, linearizable"
LOCAL = "sqlite3, in memory"
DISTANT = "sqlite3, and a round trip for each call"
FILE = "sqlite3, a file"
LOCAL_ORM = "pysqlite SQLAlchemy, in memory"
ALCHEMY = (LOCAL_ORM, "dqlite-dbapi SQLAlchemy", "driver SQLAlchemy")
MEBI = 1024 * 1024


class Turn(NamedTuple):
    """Who does what under which label; the first turn of a case is what ratios refer to."""

    contestant: str
    operation: str
    world: World
    label: str


class Case(NamedTuple):
    """One table of figures. `n`, `m`: see the operations in `contestants`; `unit`: of the table."""

    key: str
    title: str
    unit: str
    turns: tuple[Turn, ...]
    n: int
    m: int = 0
    rows: int = 0  #: that the database holds to be read
    blob: int = 0  #: bytes that it holds to be read
    share: float = 1.0  #: of the rounds that were asked for
    fresh: bool = False  #: a new process for each round
    shrinks: bool = True  #: with --quick `n` is divided by ten

    @property
    def own_turns(self) -> list[Turn]:
        """The turns of this project's driver."""
        return [turn for turn in self.turns if turn.contestant in SCRIPTS]

    def beside(self, checkout: Path) -> Case:
        """Return the case with only `own_turns`, and the same turns for another checkout."""
        theirs = (
            Turn(
                baseline_of(name), operation, world._replace(checkout=checkout), baseline_of(label)
            )
            for name, operation, world, label in self.own_turns
        )
        return self._replace(turns=(*self.own_turns, *theirs))


def turns(world: World, operation: str, *contestants: str) -> tuple[Turn, ...]:
    """The same operation by each contestant, under its own name."""
    return tuple(Turn(name, operation, world, name) for name in contestants)


def _both(
    key: str, title: str, unit: str, operation: str, names: tuple[str, ...], n: int, rows: int = 0
) -> list[Case]:
    """The case with processors free, and with all on one."""
    return [
        Case(
            f"{key}-pinned",
            f"{title}, one CPU",
            unit,
            turns(PINNED, operation, *names),
            n,
            rows=rows,
        ),
        Case(key, title, unit, turns(FREE, operation, *names), n, rows=rows),
    ]


def _many(key: str, title: str, world: World) -> Case:
    floor = [
        Turn("C", f"many_{kind}", world, f"C, {label}")
        for kind, label in (
            ("multirow_prepared", "60 rows, prepared, pipelined"),
            ("multirow", "60 rows, as text"),
            ("pipelined", "row by row, pipelined"),
            ("single", "row by row"),
        )
    ]
    names = ("go-dqlite", "dqlite-dbapi", LOCAL, "driver", "driver asyncio")
    others = turns(world, "many", *names)
    return Case(key, title, "rows/s", (*floor, *others), n=10_000)


def _clients(count: int) -> list[Case]:
    names = ("C", "go-dqlite", "dqlite-dbapi", "dqlite-dbapi asyncio", "driver", "driver asyncio")
    title = f"SELECT 1, {count} connection{'s' if count > 1 else ''}"
    return [
        Case(f"clients-{count}{suffix}", f"{title}{where}", "calls/s",
             turns(world, "clients", *names), n=max(25, 1600 // count), m=count, share=0.5)
        for suffix, where, world in (("-pinned", ", one CPU", PINNED), ("", "", FREE))
    ]  # fmt: skip


def _inserts() -> list[Case]:
    worlds = (
        ("1-tmpfs", "one member on tmpfs", FREE),
        ("1-disk", "one member on disk", DISK),
        ("3-tmpfs", "three members on tmpfs", THREE),
        ("3-disk", "three members on disk", THREE_DISK),
    )
    names = (*SYNC, "driver asyncio")
    return [
        Case(f"insert-{key}", f"autocommit INSERT, {where}", "us",
             turns(world, "insert", *names), n=100)
        for key, where, world in worlds
    ]  # fmt: skip


def _joined() -> list[Case]:
    title = "an ORM's query: two objects by key"
    return [
        Case(f"joined{suffix}", f"{title}{where}", "us",
             (Turn("C", "joined", world._replace(plain=True), "C, plain libdqlite"),
              *turns(world, "joined", "C", "driver")), n=500, rows=1000)
        for suffix, where, world in (("-pinned", ", one CPU", PINNED), ("", "", FREE))
    ]  # fmt: skip


def _linearizable() -> list[Case]:
    names = ("driver", LINEARIZABLE)
    three = World(3, patient=True)
    slow = three._replace(disk=True, slow_disk=True)
    return [
        Case("linearizable", "SELECT 1, 3 members", "us", turns(three, "select1", *names), n=500),
        Case("linearizable-disk", "SELECT 1, 3 members, slow disk", "us",
             turns(slow, "select1", *names), n=500),
        Case("linearizable-16", "SELECT 1, 3 members, 16 connections", "calls/s",
             turns(three, "clients", *names), n=200, m=16),
    ]  # fmt: skip


def _callback() -> Case:
    pair = ((THREE, "our connect callback"), (ENGINE_DIALER, "libdqlite's own TCP"))
    title = "INSERT, 3 members, 8 clients"
    loads = tuple(Turn("driver", "inserts", world, label) for world, label in pair)
    return Case("callback", title, "ms", loads, n=50, m=8, share=0.6)


def _fetches() -> list[Case]:
    names = ("C", LOCAL, "raw Python", "go-dqlite", "dqlite-dbapi", "driver", "driver asyncio")
    title = "fetch 100,000 rows of 4 columns"
    sizes = [
        Case(f"size-{n}", f"fetch {n:,} rows of 4 columns", "rows/s",
             turns(FREE, "fetch", "C", LOCAL, "go-dqlite", "dqlite-dbapi", "driver"),
             n=n, m=1000 // n or 1, rows=n, shrinks=False)
        for n in (10, 100, 1000, 10_000)
    ]  # fmt: skip

    keepers = (LOCAL, "dqlite-dbapi", "driver", "driver asyncio")
    memory = Case("memory", "peak memory of that fetch, relative to its result", "x",
                  turns(FREE, "memory", *keepers), n=100_000, rows=100_000, share=0.3,
                  fresh=True, shrinks=False)  # fmt: skip

    return [
        *_both("fetch", title, "rows/s", "fetch", names, n=100_000, rows=100_000),
        memory,
        *sizes,
    ]


def _streams() -> list[Case]:
    names = (LOCAL, "driver")
    return [
        Case(f"stream-{n}", f"iterate over {n:,} rows of 2 columns", "rows/s",
             turns(FREE, "stream", *names), n=n, share=0.3 if n <= 10**5 else 0.1, fresh=True)
        for n in (10**3, 10**5, 10**6, 10**7)
    ]  # fmt: skip


def _blobs() -> list[Case]:
    found = []
    for size, shares in ((10, {"read": 2.0, "write": 1.0}), (100, {"read": 1.0, "write": 0.5})):
        for operation, share in shares.items():
            names = SYNC if size == 10 else ("C", "raw Python", "driver")
            found.append(
                Case(f"blob-{operation}-{size}", f"{operation} a blob of {size} MiB", "ms",
                     turns(FREE, f"blob_{operation}", *names), n=size * MEBI,
                     blob=size * MEBI if operation == "read" else 0, share=share, shrinks=False)
            )  # fmt: skip
    return found


def _alchemy() -> list[Case]:
    # Python's collector looks at the whole program in a third of the rounds; few would toss a coin.
    select = Case("core-select", "SQLAlchemy Core, select 20,000 rows of 4 columns", "rows/s",
                  (*turns(FREE, "fetch", "driver"), *turns(FREE, "core_select", *ALCHEMY)),
                  n=20_000, rows=20_000, share=4.0)  # fmt: skip
    return [
        Case("core-insert", "SQLAlchemy Core, insert 10,000 rows", "rows/s",
             turns(FREE, "core_insert", *ALCHEMY), n=10_000, share=0.5),
        select,
        Case("orm-load", "ORM, load 20,000 objects", "rows/s",
             turns(FREE, "orm_load", *ALCHEMY), n=20_000, rows=20_000, share=0.7),
        Case("orm-insert", "ORM, add 5,000 objects", "rows/s",
             turns(FREE, "orm_insert", *ALCHEMY), n=5_000, share=0.5),
        Case("reflect", "SQLAlchemy, reflect 1,000 tables", "us",
             turns(FREE, "reflect", *ALCHEMY), n=1_000, share=0.3),
    ]  # fmt: skip


#: Operations of `contestants/ordinary.py`: their titles, and how much each does.
ORDINARY: dict[str, tuple[str, int]] = {
    "add_wide": ("ORM, add 2,000 objects of 20 columns", 2000),
    "change_objects": ("ORM, change 2,000 objects", 2000),
    "update_list": ("ORM, update by a list of 3,000", 3000),
    "delete_objects": ("ORM, delete 1,000 objects", 1000),
    "load_children": ("ORM, load 3,000 objects with 9,000 others", 3000),
    "load_lazily": ("ORM, load others for each of 300 objects", 300),
    "savepoints": ("ORM, 200 savepoints", 200),
    "upsert": ("Core, upsert of 3,000 rows", 3000),
    "returning": ("Core, INSERT of 2,000 rows with RETURNING", 2000),
    "in_list": ("Core, IN with 10,000 keys", 10_000),
    "reflect": ("Core, reflect nine tables", 9),
    "write_frame": ("pandas, write 20,000 rows", 20_000),
    "read_frame": ("pandas, read 9,000 rows", 9000),
    "script": ("script of 3,000 INSERTs", 3000),
    "schema_script": ("script that makes and drops 100 tables", 100),
    "update_many": ("executemany, 5,000 UPDATEs", 5000),
    "delete_many": ("executemany, 5,000 DELETEs", 5000),
    "insert_generated": ("executemany, 20,000 rows of a generator", 20_000),
    "long_values": ("INSERT of 10,000 rows in one text", 10_000),
    "migrate": ("Alembic, make, change and drop 10 tables", 10),
    "compare": ("Alembic, compare nine tables with the models", 9),
    "import_csv": ("command, load a CSV file of 300,000 rows", 300_000),
    "restore": ("command, restore a database of 100,000 rows", 100_000),
    "dump": ("command, dump a database of 100,000 rows", 100_000),
    "query": ("command, SELECT 1", 1),
}


def _ordinary() -> list[Case]:
    labels = (
        ("ordinary work, in memory", LOCAL),
        ("ordinary work, in memory, with round trips", DISTANT),
        ("ordinary work", "driver"),
    )
    return [
        Case(f"work-{operation.replace('_', '-')}", title, "ms",
             tuple(Turn(name, operation, FREE, label) for name, label in labels),
             n=n, share=0.3, shrinks=False)
        for operation, (title, n) in ORDINARY.items()
    ]  # fmt: skip


def _pages() -> list[Case]:
    one, three = (World(members, functions=("django",)) for members in (1, 3))
    places = (("website, on a file", one, "file"), ("website", one, "1 member"),
              ("website", three, "3 members"))  # fmt: skip
    titles = {"show": "Django, a page of 30 queries", "save": "the same after a change is saved"}
    return [
        Case(f"page-{operation}", title, "us",
             tuple(Turn(name, operation, world, label) for name, world, label in places), n=10)
        for operation, title in titles.items()
    ]  # fmt: skip


def _first_rows() -> list[Case]:
    labels = (("script, on a file", FILE), ("script", "driver"))
    titles = {"new": "a new directory", "cold": "a cold member", "beside": "a running member"}
    return [
        Case(f"first-row-{operation}", f"dir=, connect to the first row, {title}", "ms",
             tuple(Turn(name, operation, DISK, label) for name, label in labels), n=1)
        for operation, title in titles.items()
    ]  # fmt: skip


CASES: tuple[Case, ...] = (
    *_both("connect", "connect, SELECT 1, close", "us", "connect", (*SYNC, "driver asyncio"), n=50),
    *_first_rows(),
    *_both("select1", "SELECT 1", "us", "select1", (*SYNC, "driver SQLAlchemy", LOCAL), n=500),
    *_both("select1-asyncio", "SELECT 1, asyncio", "us", "select1", ASYNC, n=500),
    *_joined(),
    *_inserts(),
    _callback(),
    _many("many-pinned", "executemany, 10,000 rows in one transaction, one CPU", PINNED),
    _many("many", "executemany, 10,000 rows in one transaction", FREE),
    *_fetches(),
    *_streams(),
    *_blobs(),
    *_clients(1),
    *_clients(16),
    *_clients(64),
    *_linearizable(),
    *_alchemy(),
    *_ordinary(),
    *_pages(),
)


def chosen(patterns: tuple[str, ...]) -> list[Case]:
    """Cases whose key is or begins with one of `patterns`; all if there are none."""
    found = [case for case in CASES if case.key in patterns or case.key.startswith(patterns)]
    return found if patterns else list(CASES)
