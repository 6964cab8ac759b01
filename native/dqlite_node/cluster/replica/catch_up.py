"""Finds out, again and again, whether a member takes part: it has what the leader wrote lately.

The member itself knows how old its copy of the databases can be. That it lives, answers and names a
leader says less: its Raft may have stopped, or its log may be that of an older copy of the disk.

Such a copy is noticed before libdqlite runs, and could vote with an old log: each member keeps a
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
from dqlite_dbapi.protocol.health import WEIGHT_BITS, Mark
from dqlite_dbapi.replica_reads import CopyReader
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.data.directory.member_files import check_not_foreign
from dqlite_node.data.directory.state_files import TOKENS_FILE
from dqlite_node.errors import ClusterError
from dqlite_node.settings import Settings

VALIDITY = 3600.0  #: seconds until a new token is written, so that a later copy is told from others
KEPT = 8  #: tokens of which the cluster may have the last, if writes ended without an answer
TIMEOUT = 2.0  #: seconds for the leader, and for each other answer
#: Seconds for which a member may lack what the leader writes, and as many elections.
LONGEST_LAG, LONGEST_ELECTIONS = 5.0, 3
#: Seconds for which all voters have to answer without a leader, until an older copy may vote.
PATIENCE = 10.0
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
#: Stands in the file until the cluster is known to have one of the member's tokens.
NO_TOKEN = "0-" + "0" * 32
_LIST = "INSERT OR REPLACE INTO address SELECT key, value FROM json_each(?)"

_log = get_logger("dqlite_node")


class CatchUp:
    """Watches one member. `is_done`: it takes part in its cluster, as far as that has one.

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

        `lag` tells for how many seconds it has neither led nor had what its leader wrote; None if
        that is not known.
        """
        self.is_done = True
        self.trouble = ""
        self.leader = ""  #: that of the member's cluster, if `obstacle` has found it
        self._members = members
        self._id = member_id
        self._lag = lag
        self._path = Path(settings.data_dir) / TOKENS_FILE
        self._address = settings.address
        self._options = settings.client_options
        self._token = ""
        self._next_token = 0.0  # monotonic, as the next one
        self._is_token_back = False
        self._is_level = False  # it has caught up since its start
        self._complete_since = math.inf  # for how long all members have answered without a leader
        election = 30 * settings.network_latency_ms / 1000
        self._longest_lag = max(LONGEST_LAG, LONGEST_ELECTIONS * election)
        self._level_at = time.monotonic()  # when the copy had everything
        # The member's own, while it shows that it is behind.
        self._weight = settings.roles.weight if settings.roles else 0
        self._keeps_weight = settings.roles is not None  # libdqlite forgets it at each start
        self._is_shown: bool | None = None  # what others see: whether it is behind

    def obstacle(self) -> str:
        """Return why the member cannot go on with its directory.

        "" if it can, and if there is no leader to ask: the cluster may need this member's vote.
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
        tokens = self._known()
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

        That may be a member of another cluster. Or this member's directory is an older copy, and
        there was no leader to ask at the start: its vote could elect a member that lacks
        acknowledged rows, too, while one that has them is down. So it only answers a leader until
        it has caught up. If all voters are there, it may vote for the one with the newest copy.
        """
        self._members.check(address)
        if self._is_level or self.leader or not self._is_older_than(address):
            return
        health = self._members.client(only=self._members.addresses).health(TIMEOUT)
        voters = [each for each in health.members if each.role == Role.VOTER]
        is_complete = bool(voters) and health.leader is None and all(v.reachable for v in voters)
        now = time.monotonic()
        self._complete_since = min(self._complete_since, now) if is_complete else math.inf
        may_vote = now - self._complete_since > PATIENCE and self._is_newest(address)
        if health.leader != address and not may_vote:
            self.trouble = _OLDER
            raise ClusterError(_OLDER, address=self._address)

    def _is_older_than(self, address: str) -> bool:
        """Whether the copy of another member knows a later token of this one."""
        token, own = self._tokens_at(address).get(str(self._id), ""), self._known()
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
        with closing(CopyReader(options, address)) as reader:
            try:
                found = reader.query("SELECT member, value FROM token", (), math.inf, TIMEOUT)
            except Error:  # it has none, as at the beginning of a cluster
                return {}
        return {} if found is None else dict(found.take_all())

    def begin(self) -> None:
        """Show others that the member, which has come back, is behind until it takes part."""
        self._level_at = -math.inf
        self.is_done = False
        with suppress(Error):  # a busy member is asked again by `look`
            self._show(is_behind=True)

    def look(self, role: int, *, is_withheld: bool = False, is_awaited: bool = False) -> None:
        """Find out whether the member, which has this role, takes part, and show it to others.

        `is_withheld`: its copy differs. It then shows as behind, so it gets no vote or leadership.
        `is_awaited`: its copy has yet to be compared, so it does not begin to take part.
        """
        try:
            self._measure(role)
        except Error as error:
            reason = error.details
            _log.debug("member %s cannot determine how old its copy is: %s", self._address, reason)
        is_level = time.monotonic() - self._level_at <= self._longest_lag
        is_done = is_level and (self.is_done or not is_awaited or role == Role.SPARE)
        if is_done or self.is_done:  # while it has not caught up since its start, nothing is wrong
            self.trouble = "" if is_done else _LAGS
        self.is_done, is_behind = is_done, is_withheld or not is_done
        self._is_level = self._is_level or is_level
        if is_behind is not self._is_shown:
            self._show(is_behind=is_behind)

    def has_log(self) -> bool:
        """Whether the member has what the leader wrote lately; for any thread, and without I/O."""
        lag = self._lag()
        since_look = time.monotonic() - self._level_at
        return min(since_look, math.inf if lag is None else lag) <= self._longest_lag

    def _measure(self, role: int) -> None:
        """Update the time up to which the copy has everything."""
        now = time.monotonic()
        if role not in (Role.VOTER, Role.STANDBY):
            self._level_at = now  # there is no copy that could be old
            return
        lag = self._lag()
        if lag is None or lag > self._longest_lag:
            client = self._members.client(TIMEOUT, [self._address])
            try:
                client.inspect(client.leader())
            except NotSupportedError:  # another program hosts the leader, which tells no times
                is_alone = not self._members.addresses
                lag = 0.0 if is_alone or self._has_token(client) else None
        if lag is not None:
            self._level_at = max(self._level_at, now - lag)

    def _show(self, *, is_behind: bool) -> None:
        """Show in the member's weight whether it is behind; later restore the weight."""
        client = self._members.client(TIMEOUT, [self._address])
        weight = client.describe(self._address).weight
        is_shown = weight >> WEIGHT_BITS == Mark.BEHIND
        if is_behind and not is_shown:
            self._weight = self._weight if self._keeps_weight else weight
            client.weight(self._address, Mark.BEHIND << WEIGHT_BITS)
        elif not is_behind and (is_shown or (self._keeps_weight and weight != self._weight)):
            client.weight(self._address, self._weight)
        self._is_shown = is_behind

    def _has_token(self, client: Client) -> bool:
        """Whether the member's copy has the token that it has written through the leader."""
        if self._token and not self._is_token_back:
            copy = client.dump(MEMBERS_DATABASE, self._address)
            self._is_token_back = any(self._token.encode() in part for _, part in copy)
        return self._is_token_back

    def note_join(self) -> None:
        """Note that the cluster may have none of the directory's tokens: they are an old id's."""
        if (known := self._known()) and NO_TOKEN not in known:
            check_not_foreign(self._path)
            write_yaml(self._path, [NO_TOKEN, *known])

    def keep_token(self, role: int) -> None:
        """Write a new token if it is time, and if the member has copies of the databases."""
        has_copies = role in (Role.VOTER, Role.STANDBY) and bool(self._members.addresses)
        if not has_copies or time.monotonic() < self._next_token:
            return
        check_not_foreign(self._path)
        known = self._known() or [NO_TOKEN]
        token = f"{_last_number(known) + 1}-{secrets.token_hex(16)}"
        # First where it is needed to know the directory again.
        write_yaml(self._path, [*known[1 - KEPT :], token])
        with closing(self._connect()) as connection:
            connection.execute(_ADDRESSES)
            listed = {each.id: each.address for each in self._members.members}
            connection.execute(_LIST, [json.dumps(listed)])
            connection.execute(_TABLE)
            connection.execute("INSERT OR REPLACE INTO token VALUES (?, ?)", [str(self._id), token])
        write_yaml(self._path, [token])
        self._token, self._is_token_back = token, False
        self._next_token = time.monotonic() + VALIDITY

    def _connect(self, *addresses: str) -> Connection[Any]:
        return self._members.connect(MEMBERS_DATABASE, *addresses, connect_timeout=TIMEOUT)

    def _known(self) -> list[str]:
        """Return the tokens in the directory, the newest last."""
        try:
            return list(yaml.safe_load(self._path.read_text()) or [])
        except (OSError, ValueError, TypeError, yaml.YAMLError):
            return []


def _number(token: str) -> int:
    """Return the number of a token; those of earlier versions have none."""
    number, dash, _ = token.partition("-")
    return int(number) if dash else 0


def _last_number(tokens: list[str]) -> int:
    return max(map(_number, tokens), default=0)
