"""The runner of `make release-check`, with small steps in a repository of its own."""

from __future__ import annotations

import re
import runpy
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.programs  # git

ROOT = Path(__file__).resolve().parents[1]
RUNNER = runpy.run_path(str(ROOT / ".ci" / "release_check.py"))
COMMIT = "git -c user.name=a -c user.email=a@example.org commit --quiet --no-gpg-sign -am change"
NO_CHECKS = {"bench", "clean", "figures", "pin", "release-check"}
#: Targets whose checks are part of another target.
CONTAINED = {
    "test-all": {"doctest", "hazards", "programs"},
    "test": {"check"},
    "faults": {"faults-short", "outages", "stale-reads", "upgrade"},
    "suites": {"suites-short"},
    "sanitize": {"sanitize-short"},
    "compatibility-all": {"compatibility"},
}


def shell(command):
    return subprocess.check_output(["sh", "-ec", command], text=True)


@pytest.fixture
def check(tmp_path, monkeypatch, capsys):
    """Runs steps; returns the exit status, the steps that began, and the results in the table."""
    monkeypatch.chdir(tmp_path)
    shell(f"git init -q; mkdir build; echo build >.gitignore; echo 1 >code; git add .; {COMMIT}")

    def run(*arguments, **commands):
        begun = Path("build/begun")
        begun.write_text("")
        steps = {name: f"printf {name} >>{begun}; {each}" for name, each in commands.items()}
        status = RUNNER["main"](steps, arguments)
        rows = capsys.readouterr().out.partition("\nstep ")[2].splitlines()[1:-1]
        return status, begun.read_text(), [re.split("  +", row)[1] for row in rows]

    return run


def test_it_goes_on_after_a_failure_and_repeats_only_that(check):
    steps = {"a": "true", "b": "cat build/missing", "c": "true"}
    assert check(**steps) == (1, "abc", ["passed", "FAILED", "passed"])
    assert "build/missing" in Path("build/release/b.log").read_text()
    Path("build/missing").touch()
    assert check(**steps) == (0, "b", ["passed"] * 3)
    assert check(**steps) == (0, "", ["passed"] * 3)


def test_it_is_resumed_after_ctrl_c(check, monkeypatch):
    call = subprocess.call

    def interrupt_b(command, **options):
        if "printf b" in command[-1]:
            raise KeyboardInterrupt
        return call(command, **options)

    steps = dict.fromkeys("abc", "true")
    with monkeypatch.context() as patch:
        patch.setattr(subprocess, "call", interrupt_b)
        assert check(**steps) == (1, "a", ["passed", "not run", "not run"])
    assert check(**steps) == (0, "bc", ["passed"] * 3)


def test_it_waits_for_the_step_of_a_run_that_was_killed(check):
    def start(step):
        code = (
            f"import runpy; runpy.run_path({RUNNER['__file__']!r})['main']({{'a': {step!r}}}, [])"
        )
        return subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE, text=True)

    shell("mkfifo build/pipe")
    with start("kill -9 $PPID; cat build/pipe >build/done") as killed:
        assert killed.wait() == -9
    with start("grep finished build/done") as resumed:
        first_line = resumed.stdout.readline()
        Path("build/pipe").write_text("finished")
        resumed.communicate()
    assert first_line.startswith("waiting for a step of another run")
    assert check(a="true") == (0, "", ["passed"])


def test_steps_may_skip_no_test(check):
    assert check(a='test "$REQUIRE_ROOT" && test "$REQUIRE_HISTORY"') == (0, "a", ["passed"])


@pytest.mark.parametrize(
    "change",
    ["echo 2 >code", f"echo 2 >code; {COMMIT}", "rm code", "touch new", "echo 2 >untracked"],
)
def test_results_of_other_code_do_not_count(check, change):
    shell("echo 1 >untracked")
    check(a="true")
    shell(change)
    assert check("--list", a="true") == (0, "", ["code changed"])
    assert check(a="true") == (0, "a", ["passed"])


@pytest.mark.parametrize("variable", ["MINUTES", "LARGEST", "SEED"])
def test_results_of_a_shortened_run_do_not_count(check, monkeypatch, variable):
    monkeypatch.setenv(variable, "1")
    check(a="true")
    monkeypatch.delenv(variable)
    assert check(a="true") == (0, "a", ["passed"])


def test_a_step_during_which_the_code_changes_has_checked_neither_version(check):
    assert check(a="true", b="echo 2 >code") == (1, "ab", ["code changed"] * 2)
    shell("echo 1 >code")
    assert check("--list", a="true", b="true") == (0, "", ["passed", "code changed"])


def test_named_steps_run_alone_and_again(check):
    assert check("b", a="true", b="true") == (0, "b", ["not run", "passed"])
    assert check("b", a="true", b="false") == (1, "b", ["not run", "FAILED"])


def test_an_unknown_step_is_refused(check, capsys):
    with pytest.raises(SystemExit):
        check("c", a="true", b="true")
    assert "unknown step 'c'; choose from a, b" in capsys.readouterr().err


def test_steps_do_not_get_the_arguments_of_the_runner(check, monkeypatch):
    monkeypatch.setenv("ARGS", "a")
    monkeypatch.setenv("MAKEFLAGS", " -- ARGS=a")
    Path("Makefile").write_text('a:\n\ttest -z "$(ARGS)"\n')
    assert check("a", a="make a") == (0, "a", ["passed"])


def test_a_release_runs_every_check_of_the_makefile(monkeypatch):
    monkeypatch.chdir(ROOT)
    run = set(re.findall(r"make (\S+)", " ".join(RUNNER["release_steps"]().values())))
    covered = run.union(*(CONTAINED.get(target, ()) for target in run))
    assert covered == set(re.findall(r"(?m)^  (\S+)", shell("make help"))) - NO_CHECKS
