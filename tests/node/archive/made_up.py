"""Logs that tests make up, and what comes back of them."""

from __future__ import annotations

import io
import random
import struct
from contextlib import closing

from dqlite_dbapi.wire.log import COMMAND, PAGE
from dqlite_node.archive.base_backups import BaseBackups
from dqlite_node.archive.restore_points import Stamp
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.history.store import History
from dqlite_node.data.log.reader import LocalFiles
from dqlite_node.restore.database_builder import Builder
from dqlite_node.restore.history_reader import MemberHistory
from tests.support.logs import command, write_segment

FIRST_STAMP = 1_700_000_000_000_000


class Log:
    """Writes a member's log. `states` has the databases at each stamp, as lists of pages."""

    def __init__(self, directory, part=4, segment=16):
        """`part` and `segment`: their sizes in pages."""
        directory.mkdir(exist_ok=True)
        self.directory, self.chance, self.part = directory, random.Random(1), part
        self.index, self.term, self.files, self.states = 0, 1, {}, {}
        self.segment, self._entries = segment, []

    @property
    def stamp(self):
        return FIRST_STAMP + 10 * self.index

    def change(self, name, size, count=None):
        """Return new pages for a database, which then has `size`; by default all of them."""
        old = len(self.files.get(name, ()))
        numbers = self.chance.sample(range(1, size + 1), min(count or size, size))
        numbers += [1, *range(old + 1, size + 1)] if size != old else []
        pages = {each: self.chance.randbytes(8) * (PAGE // 8) for each in sorted(set(numbers))}
        if 1 in pages:
            pages[1] = pages[1][:28] + struct.pack(">I", size) + pages[1][32:]
        return pages

    def commit(self, name, size, count=None):
        pages = self.change(name, size, count)
        self._apply(name, pages, size)
        self.add(name, pages)

    def send(self, name, size, count=None):
        """Write a transaction in parts; yields after each but the last."""
        pages = self.change(name, size, count)
        listed = list(pages.items())
        for place, start in enumerate(range(0, len(listed), self.part), 1):
            is_last = start + self.part >= len(listed)
            if is_last:
                self._apply(name, pages, size)
            self.add(name, dict(listed[start : start + self.part]), place, is_last)
            if not is_last:
                yield

    def migrate(self, name, size):
        """Replace a database in one large transaction."""
        list(self.send(name, size))

    def _apply(self, name, pages, size):
        old = self.files.get(name, [])
        new = [pages.get(number) or old[number - 1] for number in range(1, size + 1)]
        self.files = {**self.files, name: new}

    def add(self, name, pages, place=0, commits=True):
        self.index += 1
        content = command(name, pages, place, commits=commits, at=self.stamp)
        self._entries.append((self.term, COMMAND, content))
        self.states[self.stamp] = self.files
        if sum(len(each[2]) for each in self._entries) >= self.segment * PAGE:
            self.close()

    def close(self):
        if self._entries:
            write_segment(self.directory, self.index - len(self._entries) + 1, self._entries)
            self._entries = []

    def work(self, rounds):
        """Write large transactions, some of them abandoned in each way; yields after each entry."""
        chance = self.chance
        self.commit("other", 3)
        for number in range(rounds):
            name = chance.choice(["app", "app", "new"])
            stops_at = chance.randrange(1, 4) if number % 2 else None
            for place, _ in enumerate(self.send(name, chance.randrange(17, 40), 17), 1):
                yield
                if chance.random() < 0.3:
                    self.commit("other", chance.randrange(1, 6), 1)
                if place == stops_at:
                    self._abandon(name, number // 2 % 3)
                    break
            yield
        self.term += 1
        self.commit("other", 2)
        self.close()

    def _abandon(self, name, way):
        """The third way is the first part of the next transaction."""
        if way == 0:
            self.add(name, {})
        elif way == 1:
            self.term += 1
            self.commit("other", 4, 1)


class Pages(io.BytesIO):
    """A sink in memory."""

    def begin(self, _index):
        self.resize(0)

    def patch(self, offset, piece):
        self.seek(offset)
        self.write(piece)

    def resize(self, size):
        self.truncate(size)


def restored(source, stamp):
    """Return the pages of all databases at a stamp."""
    sinks = {}
    with closing(Builder(lambda name: sinks.setdefault(name, Pages()), sinks.pop)) as copy:
        source.restore(Stamp(stamp), copy)
    files = {name: sinks[name].getvalue() for name in copy.databases}
    return {
        name: [file[at : at + PAGE] for at in range(0, len(file), PAGE)]
        for name, file in files.items()
    }


def check(source, log, since=0):
    wrong = [at for at, files in log.states.items() if at >= since if restored(source, at) != files]
    assert not wrong


def member(log):
    return MemberHistory(LocalFiles(log.directory))


def base_of(log, limit=None):
    return Base(log.directory, 0, History(log.directory, limit, 0))


def follow(base, log):
    while base.follow(log.index, lag=0):
        base.drop_segments()


def store_base(log, writer, *, follows=True):
    """Store the files of the writer's member; `follows`: after they have all of the log."""
    if follows:
        follow(writer._checkpointer.base, log)
    place = writer._position
    BaseBackups(writer._settings, writer._checkpointer, lambda: place)._store(
        writer._archive, place
    )
