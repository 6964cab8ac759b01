"""The earlier releases that these tests run."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path

import pytest

from tests.releases.builds import LAST, Release, interpreter, reason_to_skip
from tests.support.ports import reserve_port


@pytest.fixture(scope="session")
def python_of(tmp_path_factory: pytest.TempPathFactory) -> Callable[[Release], Path]:
    """Gives the interpreter that has a release installed; skips the test without git's history."""

    @cache
    def python_of(release: Release) -> Path:
        if reason := reason_to_skip(release.commit):
            pytest.skip(reason)
        return interpreter(release, tmp_path_factory.mktemp("release"))

    return python_of


@pytest.fixture(scope="session")
def last_python(python_of: Callable[[Release], Path]) -> Path:
    """The interpreter that has the last release installed."""
    return python_of(LAST)


@pytest.fixture(autouse=True)
def outside_the_checkout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Work in `tmp_path`: in the checkout, a release's `python -m` would import today's code."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTHONPATH", raising=False)


@pytest.fixture
def address() -> Iterator[str]:
    """A free address for a member."""
    with reserve_port() as reserved:
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


@pytest.fixture
def secret_file(tmp_path: Path) -> str:
    """The path of a file with a new secret."""
    path = tmp_path / "secret"
    path.touch(0o600)
    path.write_text(secrets.token_hex(32))
    return str(path)
