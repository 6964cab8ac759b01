"""The other tests really run a release, and are skipped only where there is no history."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.releases.builds import CACHE, LAST, missing_history, reason_to_skip, run
from tests.releases.marks import BUILD_TIMEOUT


@BUILD_TIMEOUT
@pytest.mark.parametrize("module", ["dqlite_dbapi", "sqlalchemy_dqlite", "dqlite_node._ffi"])
def test_the_interpreter_imports_the_release(last_python, module):
    file = run(last_python, "-c", f"import {module} as m; print(m.__file__)")
    assert Path(file).is_relative_to(CACHE / LAST.commit)


def test_missing_git_history_skips_unless_history_is_required(tmp_path, monkeypatch):
    monkeypatch.delenv("REQUIRE_HISTORY", raising=False)
    assert "has no .git" in reason_to_skip(LAST.commit, tmp_path)
    monkeypatch.setenv("REQUIRE_HISTORY", "1")
    with pytest.raises(RuntimeError, match="use a clone"):
        reason_to_skip(LAST.commit, tmp_path)


@pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")
def test_only_a_shallow_clone_or_a_new_repository_may_lack_a_release(tmp_path, monkeypatch):
    run("git", "init")
    author = ("-c", "user.name=Ada", "-c", "user.email=ada@example.org")
    for subject in ("first", "second"):
        run("git", *author, "commit", "--no-gpg-sign", "--allow-empty", "-m", subject)
    second, first = run("git", "rev-list", "HEAD").split()
    run("git", "clone", "--depth=1", tmp_path.as_uri(), "shallow")
    assert "git fetch --unshallow" in missing_history(first, tmp_path / "shallow")
    assert missing_history(second, tmp_path / "shallow") is None
    assert "none of the releases" in missing_history(LAST.commit, tmp_path)
    monkeypatch.setattr("tests.releases.builds.RELEASES", [LAST._replace(commit=first), LAST])
    assert missing_history(LAST.commit, tmp_path) is None
