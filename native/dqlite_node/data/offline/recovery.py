"""Recovery after the loss of a majority: the surviving member with the newest log continues alone.

The other members then join it with empty directories. So nobody has to copy a directory, or to run
this more than once.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import stat
import sys
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from dqlite_dbapi import NodeInfo, Role
from dqlite_dbapi.protocol.profile import Trust, trust
from dqlite_dbapi.util.data_directory import directory_of
from dqlite_dbapi.util.durable import sync, sync_tree
from dqlite_dbapi.util.time_format import format_time
from dqlite_node.addresses import check_advertised, served
from dqlite_node.binding.libdqlite import Handle
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.checkpoint.page_check import Damage, StoredDatabase
from dqlite_node.data.directory.contents import (
    STAGING_HINT,
    DirectoryLock,
    Identity,
    data_files,
    end_join,
    generate_id,
    has_data,
    has_log,
    prepare_directory,
    read_cluster,
    read_identity,
    write_cluster,
    write_identity,
)
from dqlite_node.data.directory.file_names import LIBDQLITE_LOCK
from dqlite_node.data.directory.foreign_files import check_reserved_names, move_files, own_files
from dqlite_node.data.directory.subfolder import find_folder
from dqlite_node.data.history.clock_jumps import Tick
from dqlite_node.data.history.store import History
from dqlite_node.data.lineage import (
    RECOVERED,
    Origin,
    Source,
    cluster_ids,
    last_tick,
    read_origin,
    write_lineage,
)
from dqlite_node.data.log.reader import LocalFiles
from dqlite_node.data.log.segments import closed_segments, read_segment
from dqlite_node.data.log.snapshots import drop_newest_snapshot
from dqlite_node.data.offline.install_copy import finish_install
from dqlite_node.data.offline.salvage_log import drop_damaged, restore_metadata
from dqlite_node.data.overwrite_detection import check_not_mixed, open_for_changes
from dqlite_node.data.resync_request import clear_resync, read_resync
from dqlite_node.data.verification_result import CopyStatus, read_copy_status, write_copy_status
from dqlite_node.errors import NodeError

CONNECT_TIMEOUT = 1.0  #: seconds in which a running member accepts a connection


class RecoveryError(NodeError):
    """Recovery was refused, or failed; the steps before that are done and were reported."""


@dataclass(frozen=True)
class Survivor:
    """The data directory of a surviving member.

    `last`: the highest term in its log, and the index of the last entry. `damaged`: names of the
    files whose end is lost. `differs`: the member has found that its copy must not be served.
    `blocker`: damage to pages or log with which a member cannot start; "" for none.
    `damaged_segment`: damage to an older part of its log, which a start does not read.
    `last_commit`: the timestamp of its last transaction. `state`: what was known about its copy.
    """

    directory: Path
    identity: Identity
    members: tuple[NodeInfo, ...]
    last: tuple[int, int]
    damaged: tuple[str, ...] = ()
    differs: bool = False
    blocker: str = ""
    damaged_segment: str = ""
    last_commit: Tick = field(default_factory=Tick)
    state: Trust = Trust.CONFIRMED

    @property
    def rank(self) -> tuple[tuple[int, int], bool, bool, int, bool]:
        """Greater for a better choice: the newest log counts most, since it has all writes."""
        is_whole = not self.blocker and not self.damaged
        return self.last, not self.differs, is_whole, -self.state, not self.damaged_segment


class Recovery:
    """One run of the procedure: call `prepare`, then `carry_out` or `rehearse`.

    Methods raise RecoveryError or NodeError.
    """

    def __init__(
        self,
        directories: Sequence[Path],
        report: Callable[[str], None],
        *,
        newest: Path | None = None,
        address: str | None = None,
        node_id: int | None = None,
        gone: Sequence[str] = (),
        drop_damaged: bool = False,
    ) -> None:
        """Take the data directories of all survivors that are on this machine.

        report: called with a sentence about each step. newest: the directory to continue with,
        instead of the one with the newest log. address: the survivor's new address, if it has
        changed. node_id: its new id, by default a random one. gone: addresses that other programs
        use by now. drop_damaged: continue without the damaged end of a log.
        """
        self._directories = [find_folder(path.absolute()) for path in directories]
        self._newest = find_folder(newest.absolute()) if newest else None
        self._address = check_advertised(address) if address else None
        self._id = generate_id() if node_id is None else node_id
        self._gone = frozenset(gone)
        self._drops_damaged = drop_damaged
        self._report = report
        self._resources = ExitStack()

    def __enter__(self) -> Recovery:
        return self

    def __exit__(self, *_exception: object) -> None:
        self._resources.close()

    def prepare(self) -> Survivor:
        """Check that no member runs, and find the newest intact data; changes nothing."""
        if self._newest is not None and self._newest not in self._directories:
            raise RecoveryError(f"{self._newest} is not among the directories given")

        for directory in self._directories:
            self._lock(directory)
        survivors = [self._inspect(directory) for directory in self._directories]
        self._check_all_stopped(survivors)

        for survivor in survivors:
            self._report(f"found {describe(survivor)}")
        chosen = self._choose(survivors)
        self._report(f"the newest log is that of member {chosen.identity.id} in {chosen.directory}")
        return chosen

    def carry_out(self, chosen: Survivor) -> None:
        """Back up the chosen directory, recover it, and rename the other directories."""
        suffix = self._backup_suffix()
        backup = _backup_path(chosen.directory, suffix)
        with _copied(chosen.directory) as copy:
            keep_owner(copy, chosen.directory)
            sync_tree(copy)
            copy.rename(backup)
        sync(backup.parent)
        self._report(f"copied {chosen.directory} to {backup}")

        try:
            identity = self._recover(chosen)
        finally:
            keep_owner(chosen.directory)

        for directory in self._directories:
            if directory != chosen.directory:
                _move(directory, _backup_path(directory, suffix))
                self._report(f"moved {directory} to {_backup_path(directory, suffix)}")

        for line in next_steps(chosen, identity):
            self._report(line)

    def _backup_suffix(self) -> str:
        """Return an unused suffix for the backups, made of the current time."""
        now = int(time.time())
        while True:
            suffix = time.strftime(".backup-%Y%m%dT%H%M%SZ", time.gmtime(now))
            if not any(_backup_path(each, suffix).exists() for each in self._directories):
                return suffix
            now += 1

    def _recover(self, chosen: Survivor) -> Identity:
        """Begin a cluster with a new id, which keeps the members of the lost one away."""
        open_for_changes(chosen.directory)
        finish_install(chosen.directory)
        # Without a limit: only the member knows its `kept_history`, and applies it when it runs.
        history = History(chosen.directory, sys.maxsize, None)
        if self._drops_damaged:
            _read(chosen.identity, chosen.directory, history, drops_damaged=True)

        identity = Identity(self._id, self._address or chosen.identity.address, int(Role.VOTER))
        make_sole_member(chosen.directory, identity, chosen.last[0], self._origin(chosen), history)
        self._report(f"made member {identity.id} at {identity.address} the only one of its cluster")
        return identity

    def _origin(self, chosen: Survivor) -> Origin:
        """Return the new cluster's origin: it replaces the lost one, and all its predecessors."""
        ids = [*(each.id for each in chosen.members), chosen.identity.id]
        addresses = [*(each.address for each in chosen.members), chosen.identity.address]
        sources = [Source(cluster_ids(chosen.directory), chosen.last_commit.at)]
        with suppress(NodeError):  # a damaged file
            if earlier := read_origin(chosen.directory, None):
                ids = [*earlier.ids, *ids]
                addresses = [*earlier.addresses, *addresses]
                sources = [*earlier.sources, *sources]

        kept = [each for each in addresses if each not in self._gone]
        return Origin.begin(RECOVERED, self._id, ids, kept).with_sources(*sources)

    def rehearse(self, chosen: Survivor) -> None:
        """Report what `carry_out` would do."""
        address = self._address or chosen.identity.address
        self._report(f"would copy {chosen.directory} to a backup beside it")
        self._report(f"would make the member at {address} the only one, under a new id")
        for directory in self._directories:
            if directory != chosen.directory:
                self._report(f"would move {directory} to a backup beside it")

    def _lock(self, directory: Path) -> None:
        if not directory.is_dir():
            raise RecoveryError(f"there is no directory {directory}")
        if not (has_data(directory) or has_log(directory)):  # before a lock file is made there
            raise RecoveryError(f"{directory} has no member's data")

        prepare_directory(directory)
        self._resources.callback(DirectoryLock(directory).release)
        keep_owner(directory)
        if _is_running(directory):
            raise RecoveryError(
                f"a member runs in {directory}", hint="stop every member of the cluster first"
            )

    def _check_all_stopped(self, survivors: Sequence[Survivor]) -> None:
        addresses = {each.identity.address for each in survivors}
        addresses |= {member.address for each in survivors for member in each.members}
        running = served(sorted(addresses - self._gone), CONNECT_TIMEOUT)
        if running:
            raise RecoveryError(
                f"a process still answers at {', '.join(running)}",
                hint="stop every member of the cluster first; add --gone ADDRESS if another program"
                f" uses that address now. {STAGING_HINT}",
            )

    def _choose(self, survivors: Sequence[Survivor]) -> Survivor:
        """Return the best or the named one; never an older one in place of a damaged one."""
        best = sorted(survivors, key=lambda each: each.rank, reverse=True)
        chosen = next(each for each in best if self._newest in (None, each.directory))
        if not chosen.blocker:
            return chosen

        intact = next((each for each in best if not each.blocker), None)
        if intact:
            other = f"use --newest {intact.directory}, which loses what only {chosen.directory} has"
        else:
            other = "recover another member's directory"
        raise RecoveryError(
            f"a member could not start in {chosen.directory}: {chosen.blocker}",
            hint=f"{other}; or use --drop-damaged to continue with what is left of it",
        )

    def _inspect(self, directory: Path) -> Survivor:
        """Find out which member the directory belongs to, how far its log goes, and its damage."""
        identity = read_identity(directory)
        if identity is None:
            raise RecoveryError(f"{directory} has no member's data")
        check_reserved_names(directory)
        check_not_mixed(directory)

        # libdqlite may change the files when it reads the log, so it gets a copy.
        with _copied(directory) as copy:
            open_for_changes(copy)
            finish_install(copy)

            def with_real_path(text: str) -> str:
                return text.replace(str(copy), str(directory))

            try:
                last, damaged, blocker = self._measure(identity, copy)
            except NodeError as error:
                raise RecoveryError(
                    f"the log in {directory} cannot be read: {with_real_path(error.message)}",
                    hint="leave this directory out, or restore a backup into a new cluster",
                ) from error
            if not last[1]:
                raise RecoveryError(
                    f"{directory} has no intact data",
                    hint="choose another directory, or restore a backup into a new cluster",
                )

            replacement = read_resync(copy)
            state = trust(read_copy_status(copy).profile)
            return Survivor(
                directory,
                identity,
                tuple(read_cluster(directory)),
                (last[0] if last[0] > 1 else _highest_term(copy), last[1]),
                damaged,
                state is Trust.DIFFERS or (replacement is not None and replacement.differs),
                with_real_path(blocker or _damaged_pages(copy)),
                with_real_path(_damaged_segment(copy)),
                last_tick(LocalFiles(copy)),
                state,
            )

    def _measure(
        self, identity: Identity, copy: Path
    ) -> tuple[tuple[int, int], tuple[str, ...], str]:
        """Return what `_read` does, and why the log can only be read with `drop_damaged`, or "".

        Such a log counts as far as its files claim to go, so that no older one is preferred.
        """
        try:
            return *_read(identity, copy, drops_damaged=self._drops_damaged), ""
        except NodeError as error:
            if self._drops_damaged:
                raise
            claimed = Base(copy).last_entry
            reason = _damaged_segment(copy)
            (term, index), lost = _read(identity, copy, drops_damaged=True)
            reason = reason or ", ".join(lost) or error.message
            return (term, max(index, claimed)), (), f"the log cannot be read: {reason}"


def _read(
    identity: Identity, directory: Path, history: History | None = None, *, drops_damaged: bool
) -> tuple[tuple[int, int], tuple[str, ...]]:
    """Return the last entry, and what was lost to read it if damaged files may be dropped."""
    lost = drop_damaged(directory) if drops_damaged else []
    dropped: list[tuple[int, Path]] = []
    while True:
        try:
            with _handle(identity, directory, history) as handle:
                last = handle.last_entry()
        except NodeError:
            # The log usually has all entries since the snapshot before the newest one.
            snapshot = drop_newest_snapshot(directory) if drops_damaged else None
            if snapshot is None:
                raise
            dropped.append(snapshot)
        else:
            return last, (*lost, *(path.name for index, path in dropped if index > last[1]))


def _damaged_pages(directory: Path) -> str:
    """Compare all pages of a base without an unfinished checkpoint; describe the first damage."""
    base = Base(directory)
    for name, number in base.checkpoint.file_numbers.items():
        file = StoredDatabase(base.folder / str(number), name, bypasses_cache=False)
        if damage := Damage.of(file.compare_all()):
            return str(damage)
    return ""


def _damaged_segment(directory: Path) -> str:
    """Describe the first damage in the closed segments, of which libdqlite reads the newest."""
    try:
        for segment in closed_segments(directory):
            deque(read_segment(segment), maxlen=0)
    except NodeError as error:
        return error.message
    return ""


def _highest_term(directory: Path) -> int:
    """Return the highest term in a log. The entry that a recovery appends always has term 1."""
    for segment in reversed(closed_segments(directory)):
        if (term := max(entry.term for entry in read_segment(segment))) > 1:
            return term
    return max(Base(directory).checkpoint.term, 1)


def make_sole_member(
    directory: Path,
    identity: Identity,
    term: int,
    origin: Origin | None,
    history: History | None = None,
) -> None:
    """Make a member the only one of a new cluster. `term`: the highest one in its log.

    `origin`: None if it replaces no cluster. The whole directory is on disk when this returns.
    """
    if origin is not None:
        write_lineage(directory, identity.id, origin)  # first: it must never serve without that
    for path in own_files(directory):
        sync_tree(path)

    with _handle(identity, directory, history) as handle:
        handle.recover(identity.id, identity.address)
    if not has_data(directory):
        restore_metadata(directory, term)

    write_identity(directory, identity)
    end_join(directory)
    clear_resync(directory)
    write_copy_status(directory, CopyStatus())
    write_cluster(directory, [NodeInfo(identity.id, identity.address, int(Role.VOTER), False)])


def keep_owner(directory: Path, model: Path | None = None) -> None:
    """Give what root has written to the owner of the directory, or of `model`.

    The service that runs the member could not read it otherwise.
    """
    if os.geteuid():
        return
    own = _member_files(directory)
    inner = [each for path in own if not path.is_symlink() for each in path.rglob("*")]
    _chown((model or directory).stat(), (*inner, *own, directory))


def _chown(owner: os.stat_result, paths: Iterable[Path]) -> None:
    """Change the owner of `paths` to that in `owner`; needs root."""
    for path in paths:
        status = path.lstat()
        # A file with several names may be one from elsewhere, which the owner must not get.
        if status.st_uid != owner.st_uid and (status.st_nlink == 1 or stat.S_ISDIR(status.st_mode)):
            os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)


def describe(survivor: Survivor) -> str:
    """Return one line about a survivor."""
    term, index = survivor.last
    who = f"member {survivor.identity.id} at {survivor.identity.address}"
    lost = f", without the damaged end of {', '.join(survivor.damaged)}" if survivor.damaged else ""
    warning = "; its copy differed from others, and was not served" if survivor.differs else ""
    if survivor.state in (Trust.DISPUTED, Trust.SUSPECT):
        warning += "; its copy differed from another member's, and no majority decided"
    damage = "".join(f"; {e}" for e in (survivor.blocker, survivor.damaged_segment) if e)

    at, offset = survivor.last_commit
    when = f", last commit {format_time((at + (offset or 0)) / 1e6)}" if at else ""
    log = f"log term {term}, index {index}{when}"
    return f"{who} in {survivor.directory}: {log}{lost}{warning}{damage}"


def next_steps(chosen: Survivor, identity: Identity) -> Iterator[str]:
    """Say what is left to do by hand."""
    yield f"next: start the member at {identity.address}; it has all the data that was saved"
    for member in chosen.members:
        if member.address not in (chosen.identity.address, identity.address):
            yield (
                f"then: start the member at {member.address} with an empty data directory, since"
                f" its old one belongs to the lost cluster, and with --cluster {identity.address}"
            )


@contextmanager
def _copied(directory: Path) -> Iterator[Path]:
    """Yield a temporary copy of a locked directory.

    It always has the same name, so that the next run removes what a kill has left.
    Raises RecoveryError if the directory cannot be copied.
    """
    copy = _backup_path(directory, ".backup-unfinished")
    shutil.rmtree(copy, ignore_errors=True)
    try:
        _copy(directory, copy)
        yield copy
    finally:
        shutil.rmtree(copy, ignore_errors=True)


def _copy(directory: Path, target: Path) -> None:
    """Copy the member's files."""
    wanted = {path.relative_to(directory).parts[0] for path in _member_files(directory)}

    def ignored(folder: str, names: list[str]) -> set[str]:
        return set(names) - wanted if Path(folder) == directory else set()

    try:
        target.mkdir(mode=0o700)
        shutil.copytree(directory, target, ignore=ignored, dirs_exist_ok=True)
    except OSError as error:
        problems = error.args[0] if isinstance(error, shutil.Error) else [(0, 0, error)]
        raise RecoveryError(
            f"{directory} cannot be copied, and was not changed: {problems[0][2]}",
            hint="recovery needs free disk space for two copies of the directory beside it",
        ) from error


@contextmanager
def _handle(identity: Identity, directory: Path, history: History | None) -> Iterator[Handle]:
    """Open a directory. That updates its base, and `history` keeps the pages that are replaced."""
    handle = Handle(identity.id, identity.address, str(directory))
    handle.set_option("set_auto_recovery", False)
    handle.set_option("set_snapshot_compression", False)
    with closing(handle), Base(directory, history=history).as_snapshot():
        yield handle


def _is_running(directory: Path) -> bool:
    """Whether any program that uses libdqlite has locked the directory."""
    try:
        descriptor = os.open(directory / LIBDQLITE_LOCK, os.O_RDWR | os.O_CLOEXEC)
    except FileNotFoundError:
        return False
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        return True
    finally:
        os.close(descriptor)
    return False


def _backup_path(directory: Path, suffix: str) -> Path:
    """Return the path for a backup: beside the directory, or in it if that is a volume.

    A container can seldom write beside its volume, and loses what it has written there.
    """
    directory = directory_of(directory)
    if directory.is_mount() or not os.access(directory.parent, os.W_OK):
        return directory / suffix[1:]
    return directory.with_name(directory.name + suffix)


def _member_files(directory: Path) -> list[Path]:
    """Return the member's files, also those of its log that damage has made look foreign."""
    return list(dict.fromkeys((*own_files(directory), *data_files(directory))))


def _move(directory: Path, target: Path) -> None:
    """Move a member's files to a new folder; those of the user stay."""
    own = _member_files(directory)
    if target.parent != directory and set(own) == set(directory.iterdir()):
        directory.rename(target)
    else:
        target.mkdir(mode=0o700)
        move_files(own, directory, target)
    sync(target)
    sync(target.parent)
