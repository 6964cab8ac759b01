"""Point-in-time restores from an archive, a member's directory or a running cluster."""

from __future__ import annotations

import math
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple, Protocol

from dqlite_dbapi import (
    Client,
    ConnectionLost,
    Error,
    NodeInfo,
    NotLeader,
    NotSupportedError,
    Options,
    Role,
)
from dqlite_dbapi.backup import source_member
from dqlite_dbapi.backup.snapshot import staging_sink
from dqlite_dbapi.backup.source_member import (
    ASK_TIMEOUT,
    best_first,
    difference_warning,
    is_differing,
)
from dqlite_dbapi.network.connection_cache import ConnectionCache
from dqlite_dbapi.options import MEMBERS_DATABASE, USERS_DATABASE
from dqlite_dbapi.protocol import membership, profile
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.protocol.profile import CopyState, Profile
from dqlite_dbapi.protocol.session import Session
from dqlite_dbapi.util.durable import write_file
from dqlite_dbapi.util.escaping import get_logger
from dqlite_dbapi.wire.log import PAGE
from dqlite_node.addresses import PRIVATE, check_advertised
from dqlite_node.archive.restore_points import Stamp, duration
from dqlite_node.binding.libdqlite import page_sums
from dqlite_node.cluster.peer_client import PeerClient
from dqlite_node.data.base.checkpoint_record import CheckpointRecord
from dqlite_node.data.directory.contents import Identity, generate_id, has_log, read_identity
from dqlite_node.data.directory.file_names import BASE, INFO_FILE
from dqlite_node.data.directory.restore_flag import restoring
from dqlite_node.data.directory.secured_flag import is_secured, mark_secured
from dqlite_node.data.directory.subfolder import find_folder
from dqlite_node.data.lineage import Source, cluster_ids, restored_origin
from dqlite_node.data.log.reader import LocalFiles, RemoteFiles
from dqlite_node.data.log.segments import encode_members
from dqlite_node.data.offline.recovery import make_sole_member
from dqlite_node.data.overwrite_detection import check_not_mixed, note_change, rescue_warning
from dqlite_node.data.verification_result import read_copy_status
from dqlite_node.errors import ArchiveError, NodeError
from dqlite_node.restore.archive_reader import Archive
from dqlite_node.restore.database_builder import BATCH_PAGES, Builder, Period, Survey
from dqlite_node.restore.history_reader import HISTORY_HINT, TOO_OLD, MemberHistory
from dqlite_node.restore.output_files import RestoreFiles

NO_DATABASE = "there was no database at that time"
_FIRST_TERM = 1
_PRIVATE_ADDRESS = f"{PRIVATE}restored"  #: its first start chooses the real one
_INTERNAL = frozenset({MEMBERS_DATABASE, USERS_DATABASE})  #: restored only with a whole cluster
_MAX_NAMED = 50  #: databases in a message

_log = get_logger("dqlite_node")


class History(Protocol):
    """A source of point-in-time restores: an archive, or a member's history."""

    def restore(self, until: int, builder: Builder) -> None:
        """Rebuild the databases as they were at `until`, in microseconds since 1970."""

    def source(self) -> Source:
        """Return whose history it is, and how far it goes."""

    def is_secured(self) -> bool:
        """Whether its cluster is known to have had a secret or certificates."""

    def periods(self, limit: int) -> list[Period]:
        """Return the restorable periods, with at least the `limit` newest landmarks."""

    def check(self) -> int:
        """Verify all that any restore needs; return the number of files, or raise ArchiveError."""


class Restored(NamedTuple):
    """A restore's result: the time of its last transaction (seconds since 1970), and its bytes.

    `entry`: that transaction's entry in the log. `proof`: what the copy was verified by, as a
    phrase; "" if it could not be, which is logged. `writer`: the host and the directory that
    archived that transaction, and since when they wrote there; "" unless it is from an archive.
    """

    at: float
    size: int
    entry: int
    proof: str
    writer: str = ""


@contextmanager
def open_histories(
    source: Options | str, key_file: str | None = None, *, longest_first: bool = False
) -> Iterator[list[History]]:
    """Open the histories from which `source` can be restored, the best first.

    `source`: a cluster, or the location of an archive or of a member's directory. `key_file`: of an
    encrypted archive. `longest_first`: order a cluster's members by how far back they reach.
    """
    if isinstance(source, str):
        folder = find_folder(Path(source))
        is_member = "://" not in source and (has_log(folder) or (folder / INFO_FILE).exists())
        yield [_directory_history(folder) if is_member else Archive(source, key_file)]
        return

    with member_histories(source, longest_first=longest_first) as histories:
        yield list(histories)


@contextmanager
def member_histories(
    source: Options, *, longest_first: bool = False
) -> Iterator[list[MemberHistory]]:
    """Open the histories of a running cluster's voters and standbys; see `open_histories`."""
    with closing(ConnectionCache()) as kept, closing(_RestoreClient(source, kept)) as client:
        leader, followers, lag = client.find_sources()
        kept.keep_only([leader, *followers])

        warning = ""
        try:
            min_entry = client.inspect(leader).entries
        except NotSupportedError:  # another program hosts it
            min_entry = 0
            warning = (
                f"the leader {leader} is a plain libdqlite member, and does not tell where its log"
                " ends, so the result may lack the newest writes"
            )

        profiles = {each: _follower_profile(source, each) for each in followers}
        profiles[leader] = profile = client.profile(leader)
        histories = {
            address: MemberHistory(
                RemoteFiles(client, address, min_entry),
                partial(_ids_at, client, leader),
                [warning, _unconfirmed(profiles[address].copy_state, address)],
                is_secured=_is_secured(source, profile.access),
                difference=_difference(profiles[address].copy_state, address),
                lag=lag,
            )
            for address in best_first(profiles, leader)
        }

        addresses = list(histories)
        if longest_first:
            addresses.sort(key=lambda each: _first_at(histories[each], profiles[each]))
        yield [histories[each] for each in addresses]


def _difference(state: CopyState, source: str) -> str:
    return difference_warning(state, source) if is_differing(state) else ""


def _unconfirmed(state: CopyState, source: str) -> str:
    return "" if is_differing(state) else difference_warning(state, source)


def _first_at(history: MemberHistory, profile: Profile) -> float:
    """Return where a member's history begins, or infinity if the member does not tell."""
    if profile.members:  # else it has just failed to answer
        with suppress(Error, FileNotFoundError):
            return history.first_at()
    return math.inf


class _RestoreClient(PeerClient):
    def find_sources(self) -> tuple[str, list[str], str]:
        """Return the leader, the other voters and standbys, and the warning of `check_leader`."""
        patience = self._options.timeout / 2
        deadline = time.monotonic() + patience

        def ask(leader: Session) -> Flow[tuple[str, list[str], str]]:
            if time.monotonic() < deadline and (yield from profile.read(leader)).refuses_clients:
                raise NotLeader("the leader refuses clients", address=leader.address)
            lag = yield from source_member.check_leader(leader, time.monotonic, patience)
            members = sorted((yield from membership.cluster(leader)))
            sources = [each.address for each in members if each.role != Role.SPARE]
            return leader.leader, [each for each in sources if each != leader.leader], lag

        return self._run(self._at_leader(ask, retry_on=ConnectionLost))


def _is_secured(cluster: Options, access: str) -> bool:
    """Whether a running cluster has secured data.

    `access`: as in the leader's profile. A private member is open even with secured data.
    """
    if cluster.dir is not None and is_secured(find_folder(Path(cluster.dir))):
        return True
    return access != "open" if access else cluster.uses_tls


def _directory_history(folder: Path) -> MemberHistory:
    state = read_copy_status(folder).state
    warnings = [_unconfirmed(state, str(folder)), rescue_warning(folder)]
    with suppress(NodeError):  # a restore can do without that file
        if (own := read_identity(folder)) and own.role == Role.SPARE:
            warnings.append(f"{folder} belongs to a spare, so the result may lack newer commits")

    files = LocalFiles(folder, check_not_mixed(folder))
    return MemberHistory(
        files,
        partial(cluster_ids, folder),
        warnings,
        is_secured=is_secured(folder),
        difference=_difference(state, str(folder)),
    )


def _follower_profile(options: Options, address: str) -> Profile:
    """Ask a member about its copy; one that is down must not hold up the restore."""
    with suppress(Error), Client(options, timeout=ASK_TIMEOUT) as client:
        return client.profile(address)
    return Profile(is_unchecked=True)


def _ids_at(client: Client, address: str) -> list[int]:
    """Return the ids of a running cluster's members and founder."""
    profile = client.profile(address)
    founder = [int(profile.origin["founder"])] if profile.origin else []
    return [*(each.id for each in profile.members), *founder]


def survey(source: Options | str, key_file: str | None = None, limit: int = 20) -> Survey:
    """Return the restorable ranges, with at least `limit` landmarks; see `open_histories`."""
    return Survey.of(periods(source, key_file, limit))


def periods(source: Options | str, key_file: str | None = None, limit: int = 20) -> list[Period]:
    """Like `survey`, but with timestamps instead of times, and with the clock jumps."""
    incomplete: list[list[Period]] = []

    def intact_periods(history: History) -> list[Period]:
        result = history.periods(limit)
        if isinstance(history, MemberHistory) and history.damage:  # another member may have more
            incomplete.append(result)
            raise history.damage[0]
        return result

    with open_histories(source, key_file, longest_first=True) as histories:
        try:
            return try_each(histories, intact_periods)
        except Error:
            if not incomplete:
                raise
            return incomplete[0]


def check_all(source: Options | str, key_file: str | None = None) -> int:
    """Read all that `source` needs for any restore point; return the number of files or objects.

    In a cluster, reads the files of each voter and standby. Raises ArchiveError for the first
    damage.
    """
    count = 0
    with open_histories(source, key_file) as histories:
        for history in histories:
            with suppress(NotSupportedError):  # another program hosts it
                count += history.check()
    return count


def restore_file(
    source: Options | str,
    database: str | None,
    target: Path,
    until: float,
    *,
    key_file: str | None = None,
    check: bool = False,
    verify: bool = True,
) -> Restored:
    """Write a database as it was at `until`, in seconds since 1970, to an ordinary SQLite file.

    `until` may also be a `Stamp`. An existing file is replaced only when the new one is complete.
    `database` may be None if there is only one. `check`: run SQLite's integrity check. `verify`:
    False to accept a result that differs from the checksums in an archive, or from other members'
    data. `source` and `key_file`: see `open_histories`.

    Raises ArchiveError if `source` does not reach so far, if it is damaged, or if a jump of the
    clock has made the time ambiguous. Raises DataError for a damaged database.
    """

    def is_wanted(name: str) -> bool:
        return name not in _INTERNAL and database in (None, name)

    def restore(history: History) -> Restored:
        with staging_sink(target.absolute()) as staged:
            with closing(RestoreFiles(staged.path.parent, is_wanted)) as files:
                builder = _build(history, until, files, verify=verify)
            files.paths[_chosen(builder, database)].rename(staged.path)
            size = staged.finish(target.absolute(), check=check)
        return _restored(builder, size)

    with open_histories(source, key_file) as histories:
        return try_each(histories, restore)


def restore_member(
    source: Options | str,
    directory: Path,
    address: str,
    until: float,
    *,
    key_file: str | None = None,
    verify: bool = True,
    continues_archive: bool = False,
) -> Restored:
    """Make the data directory of a new cluster's first member, with the databases as they were.

    `directory` must not have a member yet. `address`: under which the member will be reached, or
    "" for a private member. `continues_archive`: the new cluster replaces the one that the data is
    from, and may take its archive over. Others as for `restore_file`.
    """

    def restore(history: History) -> Restored:
        # First, so that later commits do not count as omitted on purpose.
        parent = replace(history.source(), is_cloned=not continues_archive)
        own = address or _PRIVATE_ADDRESS
        return _restore_all(history, parent, folder, own, until, verify=verify)

    if address:
        check_advertised(address)
    if any(directory.glob("generation/" + "[0-9]" * 6)):
        problem = f"{directory} contains an archive, which a member's files would hide"
        raise ArchiveError(problem, hint="restore into another directory")

    with (
        restoring(directory, wants_subfolder=not address) as folder,
        open_histories(source, key_file) as histories,
    ):
        return try_each(histories, restore)


def _build(history: History, until: float, files: RestoreFiles, *, verify: bool) -> Builder:
    with closing(Builder(files.open_sink, files.drop_sink, files.path, verifies=verify)) as builder:
        history.restore(microseconds(until), builder)
    return builder


def _restore_all(
    history: History, source: Source, directory: Path, address: str, until: float, *, verify: bool
) -> Restored:
    base = directory / BASE
    base.mkdir(mode=0o700, exist_ok=True)

    # The next member's history has to begin without the files of a failed attempt.
    with tempfile.TemporaryDirectory(dir=base) as folder:
        with closing(RestoreFiles(Path(folder))) as files:
            builder = _build(history, until, files, verify=verify)
        names = [name for name in files.paths if name in builder.databases]
        for number, name in enumerate(names):
            _write_sums(files.paths[name].rename(base / str(number)))
    if not set(names) - {MEMBERS_DATABASE}:
        raise NeverExisted(NO_DATABASE, hint=HISTORY_HINT)

    identity = Identity(generate_id(), address, int(Role.VOTER))
    last = max(builder.reached.entry, 1)
    listed = encode_members([NodeInfo(identity.id, address, int(Role.VOTER), False)]).hex()
    record = CheckpointRecord(last, _FIRST_TERM, last, last, listed, tuple(names), *builder.reached)
    write_file(base / "mark", record.to_json())

    own = base / str(names.index(MEMBERS_DATABASE)) if MEMBERS_DATABASE in names else None
    origin = restored_origin(identity, own).with_sources(source)
    make_sole_member(directory, identity, _FIRST_TERM, origin)

    if USERS_DATABASE in names or history.is_secured():
        mark_secured(directory)
        note_change(directory)  # or its first start would find no state file
    if USERS_DATABASE in names:
        _log.warning(
            "users and passwords are those of that time, also if they were removed later: check"
            " `dqlite-py user list`"
        )

    size = sum((base / str(number)).stat().st_size for number in range(len(names)))
    return _restored(builder, size)


def _write_sums(path: Path) -> None:
    """Write the checksums of a database's pages beside its file."""
    with path.open("rb") as file:
        sums = b"".join(map(page_sums, iter(lambda: file.read(BATCH_PAGES * PAGE), b"")))
    write_file(path.with_name(f"{path.name}.sums"), sums)


class NeverExisted(ArchiveError):
    """The wanted database or commit did not exist, so no other member needs to be tried."""


def try_each[H: "History", T](histories: list[H], call: Callable[[H], T]) -> T:
    """Return the first successful result of `call`; or raise the most informative error."""
    problems: list[Error] = []
    for history in histories:
        try:
            return call(history)
        except NeverExisted:
            raise
        except Error as error:
            problems.append(error)

    none = ArchiveError("the cluster has no member with a history")
    raise max(reversed(problems), key=_error_rank, default=none)


def _error_rank(error: Error) -> tuple[bool, ...]:
    """Rank errors: damage first, then a short history with a reason, one without, and no answer."""
    is_answer = isinstance(error, ArchiveError)
    is_ours = not isinstance(error, NotSupportedError)  # else another program hosts the member
    is_damage = is_answer and not error.message.startswith(TOO_OLD)
    return is_answer, is_damage, is_answer and error.message != TOO_OLD, is_ours


def _chosen(builder: Builder, database: str | None) -> str:
    """Return the name of the wanted database, by default of the only one that there was."""
    names = sorted(builder.databases - _INTERNAL)
    if database in names or (database is None and len(names) == 1):
        return database or names[0]
    if not names:
        raise NeverExisted(NO_DATABASE, hint=HISTORY_HINT)

    more = f" and {len(names) - _MAX_NAMED:,} more" if len(names) > _MAX_NAMED else ""
    listing = f"the databases at that time were: {', '.join(names[:_MAX_NAMED])}{more}"
    if database is None:
        raise NeverExisted(f"name one database; {listing}", hint="use database='NAME'")
    raise NeverExisted(f"there was no database {database!r}; {listing}")


def microseconds(seconds: float) -> int:
    """Convert a time in seconds for `History.restore`; a `Stamp` stays as it is."""
    return seconds if isinstance(seconds, Stamp) else round(seconds * 1e6)


def _restored(builder: Builder, size: int) -> Restored:
    """Return a builder's result, and log warnings about it, such as for clock jumps."""
    for period in builder.timeline.wrong:
        if period.before <= builder.reached.at < period.after:
            text = "the leader's clock was %s %s around that time, which was taken into account"
            _log.warning(text, duration(period.error), "ahead" if period.error > 0 else "behind")
    for jump in builder.timeline.open[-1:]:
        text = "the leader's clock jumped %s by %s, so times may be wrong: see `dqlite-py history`"
        _log.warning(text, "ahead" if jump.step > 0 else "back", duration(jump.step))
    if builder.unverified:
        _log.warning("the result cannot be verified: %s", builder.unverified)

    return Restored(builder.time, size, builder.reached.entry, _proof(builder), builder.writer)


def _proof(builder: Builder) -> str:
    if builder.unverified:
        return ""
    if not builder.compared:
        return "verified by the checksums of the member's files"
    if builder.compared < builder.reached.entry:
        return (
            f"verified by the members' checksums up to entry {builder.compared}; the archive has"
            " none for the later entries, whose segments are intact"
        )
    return "verified by the members' checksums"
