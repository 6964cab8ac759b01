"""The places of an archive, and how each can be out of order."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path
from unittest.mock import patch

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


class ObjectStore:
    """A bucket, with a server on the loopback interface of each host and of the clients."""

    location = bucket.LOCATION

    def __init__(self, folder: Path, seed: int) -> None:
        self.folder = folder
        self._bucket = bucket.Bucket(folder, seed)

    def set_trouble(self, trouble: str) -> None:
        """Let it have one of the troubles of `bucket`, or work for ""."""
        self._bucket.trouble = trouble

    @contextmanager
    def serving(self, rig: Rig) -> Iterator[None]:
        """Run the servers, and let this process and those that it starts know of no other."""
        others = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
        with ExitStack() as stack:
            stack.enter_context(patch.dict(os.environ, others | bucket.ENVIRONMENT, clear=True))
            for place in (nullcontext(), *map(rig.inside, range(len(rig.hosts)))):
                with place:
                    server = stack.enter_context(bucket.Server(self._bucket))
                threading.Thread(target=server.serve_forever, daemon=True).start()
                stack.callback(server.shutdown)
            yield
