"""The steps of a job. A job runs in its application's environment, in an empty folder.

Its argument is the database's URL. It ends with an error at the first step that goes wrong.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable
from typing import Any

PASSWORD = "only-for-this-test"


def run(command: str) -> None:
    """Run a program of the application."""
    print(">", command, flush=True)
    subprocess.run(command.split(), check=True)


class Api:
    """Sends requests, and appends each answer to answers.jsonl."""

    def __init__(self, send: Callable[..., Any], prefix: str = "") -> None:
        """`send` takes `method`, `json` and `headers`, like the test client of Werkzeug."""
        self._send, self._prefix = send, prefix
        self.headers: dict[str, str] = {}
        self.response: Any = None  #: the latest one

    def __call__(self, request: str, body: Any = None, status: int = 200) -> Any:
        """Send a request such as "GET /users", check its status, and return its JSON."""
        print(">", request, flush=True)
        method, path = request.split()
        self.response = self._send(
            self._prefix + path, method=method, json=body, headers=self.headers
        )
        assert self.response.status_code == status, (self.response, self.response.text)
        answer = json.loads(self.response.text or "null")
        with open("answers.jsonl", "a", encoding="utf-8") as answers:
            print(json.dumps([request, answer]), file=answers)
        return answer
