"""Records which cluster this one replaces (`origin.yaml`), or was replaced by (`replaced.yaml`).

Each file is valid only for the member that it names. `cluster/membership/fencing.py` acts on them.
A cluster's "founder" is the member that bootstrapped it. The field names are the stored keys.
"""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Mapping
from contextlib import closing, suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

import yaml

from dqlite_dbapi.nodestore import write_yaml, yaml_problem
from dqlite_dbapi.util.durable import clear_flag
from dqlite_node.addresses import same
from dqlite_node.data.base.reader import read_checkpoint
from dqlite_node.data.directory.contents import Identity, read_cluster, read_identity
from dqlite_node.data.directory.file_names import ORIGIN_FILE, REPLACED_FILE
from dqlite_node.data.directory.foreign_files import check_not_foreign, is_foreign
from dqlite_node.data.history.clock_jumps import Tick, jumps_in
from dqlite_node.data.history.log_scan import LogScan
from dqlite_node.data.log.reader import Files
from dqlite_node.errors import ArchiveError, NodeStartError

RECOVERED = "recovered"
RESTORED = "restored"
MOVED = "moved"
_MAX_IDS = 1000  #: so that a member can report them in one response
_MAX_SOURCES = 16
_DAMAGE = (ValueError, TypeError, KeyError, OverflowError, yaml.YAMLError)


@dataclass(frozen=True)
class Source:
    """A cluster that the data came from: `ids` of its members and founder, and its last timestamp.

    A restore to an earlier time deliberately omits the transactions from then up to this `end`.
    `is_cloned`: the new cluster is only a copy, and may not take that cluster's archive over.
    """

    ids: tuple[int, ...]
    end: int
    is_cloned: bool = False


@dataclass(frozen=True)
class Origin:
    """How a cluster was made from the data of an earlier one, its predecessor.

    `how`: RECOVERED or RESTORED. `at`: when, as text. `founder`: the id of its first member. `ids`:
    those of the predecessor's members. `addresses`: where the founder found no leader before it
    began to serve; while it `is_pending`, where the predecessor's members were. `rivals`: the
    voters of a cluster that the founder has seen running instead. `sources`: the clusters whose
    archive it may take over (`archive/owner.py`); a stored record may have none.

    A cluster that was only MOVED replaces none: it has `sources`, and its `founder` is 0.
    """

    how: str
    at: str
    founder: int
    ids: tuple[int, ...]
    addresses: tuple[str, ...]
    is_pending: bool = False
    rivals: tuple[str, ...] = ()
    sources: tuple[Source, ...] = ()

    def with_sources(self, *sources: Source) -> Origin:
        """Return it with further sources; the newest come last."""
        return replace(self, sources=(*self.sources, *sources)[-_MAX_SOURCES:])

    @classmethod
    def begin(cls, how: str, founder: int, ids: list[int], addresses: list[str]) -> Origin:
        """Return the origin of a cluster that is made now; the newest `ids` come last."""
        at = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime())
        kept = tuple(dict.fromkeys(each for each in ids if each))[-_MAX_IDS:]
        return cls(how, at, founder, kept, tuple(dict.fromkeys(addresses)), is_pending=True)

    @classmethod
    def of(cls, values: Mapping[str, Any]) -> Origin:
        """Rebuild it from `asdict`.

        Raises KeyError, TypeError or ValueError if the values are damaged.
        """
        return cls(
            str(values["how"]),
            str(values["at"]),
            int(values["founder"]),
            tuple(map(int, values["ids"])),
            tuple(map(str, values["addresses"])),
            bool(values["is_pending"]),
            tuple(map(str, values["rivals"])),
            tuple(
                Source(tuple(map(int, each["ids"])), int(each["end"]), bool(each.get("is_cloned")))
                for each in values.get("sources", ())
            ),
        )


@dataclass(frozen=True)
class Successor:
    """The cluster that has replaced this one: its `Origin`, and the addresses of its members."""

    how: str
    at: str
    founder: int
    addresses: tuple[str, ...]

    @classmethod
    def of(cls, values: Mapping[str, Any]) -> Successor:
        """Rebuild it from `asdict`.

        Raises KeyError, TypeError or ValueError if the values are damaged.
        """
        addresses = tuple(map(str, values["addresses"]))
        return cls(str(values["how"]), str(values["at"]), int(values["founder"]), addresses)


def read_origin(directory: Path, member_id: int | None) -> Origin | None:
    """Return the origin of the member's cluster, if it has one.

    If `member_id` is None, it does not matter for which member the file was written.
    Raises NodeStartError if the file is damaged.
    """
    origin: Origin | None = _read(directory / ORIGIN_FILE, member_id, Origin)
    return origin


def read_successor(directory: Path, member_id: int) -> Successor | None:
    """Return what has replaced the member's cluster, if anything.

    Raises NodeStartError if the file is damaged.
    """
    successor: Successor | None = _read(directory / REPLACED_FILE, member_id, Successor)
    return successor


def write_lineage(directory: Path, member_id: int, content: Origin | Successor) -> None:
    """Store one of the two; it is on disk when this returns."""
    name = ORIGIN_FILE if isinstance(content, Origin) else REPLACED_FILE
    check_not_foreign(directory / name)
    write_yaml(directory / name, {"member": member_id, **asdict(content)})


def forget_lineage(directory: Path) -> None:
    """Remove both files, when the directory becomes that of a new member."""
    for name in (ORIGIN_FILE, REPLACED_FILE):
        if (directory / name).exists() and not is_foreign(directory / name):
            clear_flag(directory / name)


def cluster_ids(directory: Path) -> tuple[int, ...]:
    """Return the ids of a directory's members and founder, as far as its files are intact."""
    ids = set[int]()
    with suppress(NodeStartError):
        ids.update(each.id for each in read_cluster(directory))
    with suppress(NodeStartError):
        if identity := read_identity(directory):
            ids.add(identity.id)
            if origin := read_origin(directory, identity.id):
                ids.add(origin.founder)
    return tuple(sorted(ids - {0}))


def last_tick(files: Files) -> Tick:
    """Return the timestamp of a member's last intact transaction; it is 0 if none has one."""
    tick = Tick()
    with suppress(ArchiveError):
        checkpoint = read_checkpoint(files)
        tick = Tick(checkpoint.at)
        for transactions in LogScan(files, checkpoint.index):
            tick = jumps_in(transactions, tick)[1]
    return tick


def restored_origin(founder: Identity, database: Path | None) -> Origin:
    """Return the origin of a restored cluster; `database`: the file of the members' database.

    The founder looks for the predecessor only if it takes the address of one of its members.
    """
    members = _members_in(database) if database else {}
    addresses = [each for each in members.values() if each]
    is_reused = any(same(each, founder.address) for each in addresses)
    return Origin.begin(RESTORED, founder.id, list(members), addresses if is_reused else [])


def _members_in(database: Path) -> dict[int, str]:
    """Return the members that a copy of the members' own database knows: addresses by id.

    The address is "" where the database does not store it. Former members are included.
    """
    members: dict[int, str] = {}
    with closing(sqlite3.connect(f"{database.absolute().as_uri()}?immutable=1", uri=True)) as copy:
        for query in ("SELECT member, '' FROM token", "SELECT member, value FROM address"):
            with suppress(sqlite3.Error):  # it lacks the table
                members.update((int(member), address) for member, address in copy.execute(query))
    return members


def _read(path: Path, member_id: int | None, kind: type[Origin | Successor]) -> Any:
    try:
        values = yaml.safe_load(path.read_text(encoding="utf-8"))
        return kind.of(values) if member_id in (None, values["member"]) else None
    except FileNotFoundError:
        return None
    except _DAMAGE as error:
        raise NodeStartError(
            f"{path} is damaged: {yaml_problem(error)}",
            hint="move it out of the directory if it is your own file, or if no other cluster runs"
            " at the addresses of this one's members",
        ) from error
