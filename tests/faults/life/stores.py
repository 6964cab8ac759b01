"""The places of an archive, and how each can be out of order."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from pathlib import Path

from tests.faults.life import bucket
from tests.faults.matrix.rig import Rig


class Volume:
    """A folder that members reach by a link, which leads nowhere while it is not mounted."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.location = str(folder.with_name("volume"))
        self.set_trouble("")

    def set_trouble(self, trouble: str) -> None:
        """Let it be absent for any trouble, or work for ""."""
        link = self.folder.with_name("new link")
        link.symlink_to("nowhere" if trouble else self.folder.name)
        link.replace(self.location)

    def serving(self, _rig: Rig) -> AbstractContextManager[None]:
        """Do nothing, since all hosts see the folder."""
        return nullcontext()


class ObjectStore:
    """A bucket, with a server on the loopback interface of each host and of the clients."""

    location = bucket.LOCATION

    def __init__(self, folder: Path, seed: int, latency: float) -> None:
        self.folder = folder
        self._bucket = bucket.Bucket(folder, seed, latency)

    def set_trouble(self, trouble: str) -> None:
        """Let it have one of the troubles of `bucket`, or work for ""."""
        self._bucket.trouble = trouble

    @contextmanager
    def serving(self, rig: Rig) -> Iterator[None]:
        """Run the servers for the hosts of a rig, and for this thread."""
        with ExitStack() as stack:
            for place in (nullcontext(), *map(rig.inside, range(len(rig.hosts)))):
                with place:
                    server = stack.enter_context(bucket.Server(self._bucket))
                threading.Thread(target=server.serve_forever, daemon=True).start()
                stack.callback(server.shutdown)
            yield
