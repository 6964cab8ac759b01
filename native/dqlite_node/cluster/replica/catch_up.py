"""Tracks whether a member is available, which means that it has the leader's recent entries.

The member itself knows how stale its copy can be. That it runs, answers and names a leader is not
enough: its Raft may have stopped, or its log may come from an older copy of the disk.

Such a copy could vote with an old log, so it is detected before libdqlite runs: each member keeps a
random token in its directory, and the same one in a small replicated database. If the cluster knows
another token, the directory is older. The member also notices there that it was removed. Without a
leader, the number in front of a token tells which of two copies is older.
"""

from __future__ import annotations

import json
import math
import secrets
import time
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import yaml

from dqlite_dbapi import Client, Connection, Error, NotSupportedError, Role, parse_options
from dqlite_dbapi.nodestore import write_yaml
from dqlite_dbapi.options import MEMBERS_DATABASE
from dqlite_dbapi.protocol.health import WEIGHT_BITS, JoinState
from dqlite_dbapi.replica_reads import ReplicaReader
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.data.directory.file_names import TOKENS_FILE
from dqlite_node.data.directory.foreign_files import check_not_foreign
from dqlite_node.errors import ClusterError
from dqlite_node.settings import Settings

TOKEN_INTERVAL = 3600.0  #: seconds until a new token is written, which outdates earlier copies
MAX_TOKENS = 8  #: kept in the file: after writes without an answer, the cluster may have any
TIMEOUT = 2.0  #: seconds for the leader, and for each other answer
MAX_LAG = 5.0  #: seconds that a member may lag
MAX_LAG_ELECTIONS = 3  #: the same in election timeouts; the longer limit applies
#: Seconds for which all voters have to answer without a leader, until an older copy may vote.
VOTE_DELAY = 10.0
_OLDER = (
    "its directory is an older copy, so it waits until the others have a leader; if one of them is"
    " lost for good, see `python -m dqlite_node recover --help`"
)
_LAGS = "it is not ready: it has no leader, or is several seconds behind the leader"
_TABLE = "CREATE TABLE IF NOT EXISTS token (member TEXT PRIMARY KEY, value TEXT)"
_HAS_TABLE = "SELECT 1 FROM sqlite_master WHERE name = 'token'"
_TOKEN = "SELECT value FROM token WHERE member = ?"  # noqa: S105 - no password
#: An archive has no list of members but this one, from which a restored member knows whom to ask.
_ADDRESSES = "CREATE TABLE IF NOT EXISTS address (member TEXT PRIMARY KEY, value TEXT)"
#: A placeholder in the file, until the cluster is known to have one of the member's tokens.
NO_TOKEN = "0-" + "0" * 32
_LIST = "INSERT OR REPLACE INTO address SELECT key, value FROM json_each(?)"

_log = get_logger("dqlite_node")


class CatchUp:
    """Tracks one member's lag. `is_done`: it is available to its cluster, if it has one.

    The methods raise the client's errors, if they do not say otherwise.
    """

    def __init__(
        self,
        settings: Settings,
        members: MemberList,
        member_id: int,
        lag: Callable[[], float | None],
    ) -> None:
        """`settings` and `members` are those of the member.

        `lag` returns for how many seconds it has neither led nor had what its leader wrote; None if
        that is not known.
        """
        self.is_done = True
        self.trouble = ""
        self.leader = ""  #: that of the member's cluster, if `rejoin_reason` has found it

        self._members = members
        self._id = member_id
        self._lag = lag
        self._path = Path(settings.data_dir) / TOKENS_FILE
        self._address = settings.address
        self._options = settings.client_options

        self._token = ""
        self._next_token = 0.0  # monotonic
        self._has_own_token = False

        self._has_caught_up = False  # it has caught up since its start
        self._all_up_since = math.inf  # since when all members have answered without a leader
        election = 30 * settings.network_latency_ms / 1000
        self._max_lag = max(MAX_LAG, MAX_LAG_ELECTIONS * election)
        self._caught_up_at = time.monotonic()  # when the copy had everything

        # The member's own, while it shows that it is behind.
        self._weight = settings.roles.weight if settings.roles else 0
        self._keeps_weight = settings.roles is not None  # libdqlite forgets it at each start
        self._shows_behind: bool | None = None  # what others see: whether it is behind

    def rejoin_reason(self) -> str:
        """Return why the member cannot keep its data, and has to join as a new member.

        Returns "" if it can, and if there is no leader to ask: the cluster may need this member's
        vote.
        """
        if not self._members.addresses:
            return ""

        try:
            client = self._members.client(only=self._members.addresses)
            leader = client.health(TIMEOUT).leader
            if leader is None:
                return ""
            members = client.cluster(leader)
            # The answer to this read confirms the list: all earlier changes are committed then.
            with closing(self._connect(leader)) as connection:
                has_tokens = connection.execute(_HAS_TABLE).fetchall()  # none in a young cluster
                row = connection.execute(_TOKEN, [str(self._id)]).fetchone() if has_tokens else None
        except Error as error:
            _log.debug("member %s cannot ask for its token: %s", self._address, error.details)
            return ""

        tokens = self._stored_tokens()
        is_other = self._members.is_other_cluster(members)
        # A cluster that was made from a copy of this one has the token of that time. Only a later
        # one shows that this member was away while all others were replaced.
        unknown = row[0] if row is not None and row[0] not in tokens else ""
        if unknown and (not is_other or _number(unknown) > _last_number(tokens)):
            return "its directory is an older copy"

        # In another cluster, whose members may have the same ids, this one never had a token.
        is_ours = not is_other and (row is not None or not tokens or NO_TOKEN in tokens)
        if is_ours and all(member.id != self._id for member in members):
            return "it was removed from the cluster"
        self.leader = leader if is_ours else ""
        return ""

    def check(self, address: str) -> None:
        """Raise ClusterError if this member must not connect to the peer at `address` now.

        This member's directory may be an older copy, with no leader to ask at the start: its vote
        could elect a member that lacks acknowledged rows, too, while one that has them is down. So
        it only answers a leader until it has caught up. If all voters are there, it may vote for
        the one with the newest copy.
        """
        if self._has_caught_up or self.leader or not self._is_older_than(address):
            return

        health = self._members.client(only=self._members.addresses).health(TIMEOUT)
        voters = [each for each in health.members if each.role == Role.VOTER]
        are_all_up = bool(voters) and health.leader is None and all(v.reachable for v in voters)
        now = time.monotonic()
        self._all_up_since = min(self._all_up_since, now) if are_all_up else math.inf

        may_vote = now - self._all_up_since > VOTE_DELAY and self._is_newest(address)
        if health.leader != address and not may_vote:
            self.trouble = _OLDER
            raise ClusterError(_OLDER, address=self._address)

    def _is_older_than(self, address: str) -> bool:
        """Whether the copy of another member knows a later token of this one."""
        token = self._tokens_at(address).get(str(self._id), "")
        own = self._stored_tokens()
        return token not in own and _number(token) > _last_number(own)

    def _is_newest(self, address: str) -> bool:
        """Whether no other member's copy knows later tokens than that of the member there."""
        counts = {
            each: sum(map(_number, self._tokens_at(each).values()))
            for each in self._members.addresses
        }
        return counts.get(address) == max(counts.values())

    def _tokens_at(self, address: str) -> dict[str, str]:
        """Return the token of each member, by its id, that a member's own copy knows."""
        options = parse_options(address, MEMBERS_DATABASE, **self._options)
        with closing(ReplicaReader(options, address)) as reader:
            try:
                result = reader.query("SELECT member, value FROM token", (), math.inf, TIMEOUT)
            except Error:  # it has none, as at the beginning of a cluster
                return {}
        return {} if result is None else dict(result.take_all())

    def begin(self) -> None:
        """Report a member that has restarted as behind, until it has caught up."""
        self._caught_up_at = -math.inf
        self.is_done = False
        with suppress(Error):  # a busy member is asked again by `poll`
            self._publish(is_behind=True)

    def poll(self, role: int, *, is_withheld: bool = False, awaits_check: bool = False) -> None:
        """Check whether the member, which has this role, is available, and publish the result.

        `is_withheld`: its copy differs. It then shows as behind, so it gets no vote or leadership.
        `awaits_check`: its copy has yet to be compared, so it does not become available.
        """
        try:
            self._measure(role)
        except Error as error:
            reason = error.details
            _log.debug("member %s cannot determine how old its copy is: %s", self._address, reason)

        is_caught_up = time.monotonic() - self._caught_up_at <= self._max_lag
        is_done = is_caught_up and (self.is_done or not awaits_check or role == Role.SPARE)
        if is_done or self.is_done:  # while it has not caught up since its start, nothing is wrong
            self.trouble = "" if is_done else _LAGS
        self.is_done = is_done
        self._has_caught_up = self._has_caught_up or is_caught_up

        is_behind = is_withheld or not is_done
        if is_behind is not self._shows_behind:
            self._publish(is_behind=is_behind)

    def has_log(self) -> bool:
        """Whether the member has the leader's recent entries; thread-safe, and without I/O."""
        lag = self._lag()
        age = time.monotonic() - self._caught_up_at
        return min(age, math.inf if lag is None else lag) <= self._max_lag

    def _measure(self, role: int) -> None:
        """Update the time up to which the copy has everything."""
        now = time.monotonic()
        if role not in (Role.VOTER, Role.STANDBY):
            self._caught_up_at = now  # there is no copy that could be old
            return

        lag = self._lag()
        if lag is None or lag > self._max_lag:
            client = self._members.client(TIMEOUT, [self._address])
            try:
                client.inspect(client.leader())
            except NotSupportedError:  # another program hosts the leader, which reports no times
                is_alone = not self._members.addresses
                lag = 0.0 if is_alone or self._check_token(client) else None
        if lag is not None:
            self._caught_up_at = max(self._caught_up_at, now - lag)

    def _publish(self, *, is_behind: bool) -> None:
        """Publish through the member's weight that it is behind, or restore the real weight."""
        client = self._members.client(TIMEOUT, [self._address])
        client.required_id = self._id  # after a move, its name may still lead to any other member
        weight = client.describe(self._address).weight
        shows_behind = weight >> WEIGHT_BITS == JoinState.BEHIND
        if is_behind and not shows_behind:
            if not self._keeps_weight:
                self._weight = weight
            client.weight(self._address, JoinState.BEHIND << WEIGHT_BITS)
        elif not is_behind and (shows_behind or (self._keeps_weight and weight != self._weight)):
            client.weight(self._address, self._weight)
        self._shows_behind = is_behind

    def _check_token(self, client: Client) -> bool:
        """Whether the member's copy has the token that it has written through the leader."""
        if self._token and not self._has_own_token:
            copy = client.dump(MEMBERS_DATABASE, self._address)
            self._has_own_token = any(self._token.encode() in content for _, content in copy)
        return self._has_own_token

    def note_join(self) -> None:
        """Note that the cluster may have none of the directory's tokens: they are an old id's."""
        if (tokens := self._stored_tokens()) and NO_TOKEN not in tokens:
            check_not_foreign(self._path)
            write_yaml(self._path, [NO_TOKEN, *tokens])

    def renew_token(self, role: int) -> None:
        """Write a new token if it is time, and if the member has copies of the databases."""
        has_copies = role in (Role.VOTER, Role.STANDBY) and bool(self._members.addresses)
        if not has_copies or time.monotonic() < self._next_token:
            return

        check_not_foreign(self._path)
        tokens = self._stored_tokens() or [NO_TOKEN]
        token = f"{_last_number(tokens) + 1}-{secrets.token_hex(16)}"
        # The file first, or the directory would look outdated after a crash.
        write_yaml(self._path, [*tokens[1 - MAX_TOKENS :], token])

        with closing(self._connect()) as connection:
            connection.execute(_ADDRESSES)
            listed = {each.id: each.address for each in self._members.members}
            connection.execute(_LIST, [json.dumps(listed)])
            connection.execute(_TABLE)
            connection.execute("INSERT OR REPLACE INTO token VALUES (?, ?)", [str(self._id), token])

        write_yaml(self._path, [token])
        self._token = token
        self._has_own_token = False
        self._next_token = time.monotonic() + TOKEN_INTERVAL

    def _connect(self, *addresses: str) -> Connection[Any]:
        return self._members.connect(MEMBERS_DATABASE, *addresses, connect_timeout=TIMEOUT)

    def _stored_tokens(self) -> list[str]:
        """Return the tokens in the directory, the newest last."""
        try:
            return list(yaml.safe_load(self._path.read_text()) or [])
        except OSError, ValueError, TypeError, yaml.YAMLError:
            return []


def _number(token: str) -> int:
    """Return the number of a token, or 0 for a stored one without a number."""
    number, dash, _ = token.partition("-")
    return int(number) if dash else 0


def _last_number(tokens: list[str]) -> int:
    return max(map(_number, tokens), default=0)
