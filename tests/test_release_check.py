"""`.ci/run` and `make release-check`: their runners, with small steps, and their real plan."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from unittest.mock import patch

import pytest
import yaml

from tests.faults.matrix.faults import FAULTS
from tests.faults.matrix.plans import chosen_sample

pytestmark = pytest.mark.programs  # git

ROOT = Path(__file__).resolve().parents[1]
with patch.object(sys, "path", [str(ROOT / ".ci"), *sys.path]):
    import ci_check
    import release_check
    from steps import CHANGELOG, Level, Step, ci_steps, release_steps

#: The files and the level of the small steps, by their names.
TRAITS = dict.fromkeys("abc", ()) | {
    "d": (CHANGELOG,),
    "f": ((), Level.FULL),
    "n": ((), Level.NETWORK),
    **dict.fromkeys("pqr", ((), Level.SHORT, "", False)),  # side by side
    "s": ((), Level.SHORT, "", True, "a"),  # it needs a
}
SET_VERSION = """echo '__version__ = "{}"' >dqlite_dbapi/__init__.py"""
COMMIT = "git -c user.name=a -c user.email=a@example.org commit --quiet --no-gpg-sign -am change"
NO_CHECKS = {"bench", "blocking", "clean", "figures", "lock", "pin", "release-check"}
#: Targets whose checks are part of another target.
CONTAINED = {
    "test-all": {"doctest", "hazards", "programs"},
    "test": {"check"},
    "docs": {"browser"},
    "faults": {"stale-reads", "upgrade"},
}


def shell(command):
    return subprocess.check_output(["sh", "-ec", command], text=True)


@pytest.fixture
def check(tmp_path, monkeypatch, capsys):
    """Runs steps; returns the exit status, the steps that began, and the results in the table."""
    monkeypatch.chdir(tmp_path)
    shell(f"mkdir build dqlite_dbapi; {SET_VERSION.format(1)}")
    shell(f"git init -q; echo build >.gitignore; echo 1 >code; git add .; {COMMIT}")

    def run(*arguments, as_ci=False, **commands):
        def plan(seed):
            return [
                Step(name, f"printf {name} >>{begun}; {each.format(seed=seed)}", *TRAITS[name])
                for name, each in commands.items()
            ]

        begun = Path("build/begun")
        begun.write_text("")
        main, steps = (ci_check.main, plan(1)) if as_ci else (release_check.main, plan)
        status = main(steps, arguments)
        rows = re.findall(r"(?m)^  (\w)  +(\w+(?: \w+)?)", capsys.readouterr().out)
        return status, begun.read_text(), [outcome for _, outcome in sorted(rows)]

    return run


def test_run_continues_after_a_failed_step_and_rerun_repeats_only_that_step(check):
    steps = {"a": "true", "b": "cat build/missing", "c": "true"}
    assert check(**steps) == (1, "abc", ["passed", "FAILED", "passed"])
    assert "build/missing" in Path("build/release/b.log").read_text()
    Path("build/missing").touch()
    assert check(**steps) == (0, "b", ["passed"] * 3)
    assert check(**steps) == (0, "", ["passed"] * 3)


def test_run_resumes_at_the_interrupted_step_after_ctrl_c(check, monkeypatch):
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


def test_new_run_waits_for_the_step_that_a_killed_run_left_running(check):
    def start(step):
        code = (
            f"import sys; sys.path.insert(0, {str(ROOT / '.ci')!r}); from release_check import *;"
            f"sys.exit(main(lambda seed: [Step('a', {step!r})], []))"
        )
        return subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE, text=True)

    shell("mkfifo build/pipe")
    with start("kill -9 $PPID; cat build/pipe >build/done") as killed:
        assert killed.wait() == -9
    with start("grep finished build/done") as resumed:
        resumed.stdout.readline()  # the seed
        notice = resumed.stdout.readline()
        Path("build/pipe").write_text("finished")
        resumed.communicate()
    assert notice.startswith("waiting for a step of another run")
    assert resumed.returncode == 0


def test_steps_get_the_variables_that_forbid_skipping_tests(check):
    assert check(a='test "$REQUIRE_ROOT" && test "$REQUIRE_HISTORY"') == (0, "a", ["passed"])


@pytest.mark.parametrize(
    "change",
    ["echo 2 >code", f"echo 2 >code; {COMMIT}", "rm code", "touch new", "echo 2 >untracked"],
)
def test_code_change_invalidates_earlier_results(check, change):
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


def test_code_change_during_a_step_invalidates_its_result(check):
    assert check(a="true", b="echo 2 >code") == (1, "ab", ["code changed"] * 2)
    shell("echo 1 >code")
    assert check("--list", a="true", b="echo 2 >code") == (0, "", ["passed", "code changed"])


def test_naming_a_step_runs_only_that_step_even_if_it_has_passed(check):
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


def test_result_stays_valid_after_commits_and_changes_to_unrelated_files(check):
    check(a="true", d="true")
    shell("echo today >CHANGELOG.md")
    assert check(a="true", d="true") == (0, "d", ["passed"] * 2)
    shell(f"git add .; {COMMIT}")
    assert check(a="true", d="true") == (0, "", ["passed"] * 2)


def test_long_steps_run_only_with_full_flag_and_network_steps_only_by_name(check):
    steps = dict.fromkeys("afn", "true")
    assert check(**steps) == (0, "a", ["passed", "not run", "not run"])
    assert check("--full", **steps) == (0, "f", ["passed", "passed", "not run"])
    assert check("n", **steps) == (0, "n", ["passed"] * 3)


def test_the_seed_is_kept_until_the_next_version(check):
    steps = {"a": "true", "b": "test {seed} = 100000000"}  # larger than any that is drawn
    assert check(**steps) == (1, "ab", ["passed", "FAILED"])
    assert check("--list", **steps) == (0, "", ["passed", "FAILED"])
    assert check("--seed=100000000", **steps) == (0, "b", ["passed"] * 2)
    shell("echo 2 >code")
    assert check(**steps) == (0, "ab", ["passed"] * 2)
    shell(SET_VERSION.format(2))
    assert check(**steps) == (1, "ab", ["passed", "FAILED"])


def test_ci_always_runs_its_steps_and_they_count_for_a_release(check, monkeypatch):
    for _ in range(2):
        assert check(as_ci=True, a="true")[:2] == (0, "a")
    monkeypatch.setenv("VENV", "as make exports it")
    assert check(a="true", b="true") == (0, "b", ["passed"] * 2)


def test_ci_stops_at_a_failure_unless_it_is_to_keep_going(check):
    assert check(as_ci=True, a="false", b="true")[:2] == (1, "a")
    assert check("--keep-going", as_ci=True, a="false", b="true")[:2] == (1, "ab")


def test_ci_runs_the_named_steps_in_its_own_order(check):
    assert check("c", "a", as_ci=True, a="true", b="false", c="true")[:2] == (0, "ac")


def test_ci_adds_the_step_that_a_named_one_needs(check):
    assert check("s", as_ci=True, a="true", b="true", s="true")[:2] == (0, "as")


def test_ci_refuses_an_unknown_step_before_it_runs_any(check, capsys):
    with pytest.raises(SystemExit):
        check("a", "x", as_ci=True, a="true", b="true")
    assert re.search(r"'x' \(choose from '?a'?, '?b'?\)", capsys.readouterr().err)
    assert not Path("build/begun").read_text()


@pytest.mark.usefixtures("check")
def test_ci_runs_neighbours_side_by_side_and_prints_each_output_whole(capsys):
    shell("mkfifo build/there build/back")  # each end waits for the other one
    steps = [
        Step("p", "echo 1; echo >build/there; cat build/back; echo 2", is_alone=False),
        Step("q", "cat build/there; echo 3; echo >build/back", is_alone=False),
    ]
    assert ci_check.main(steps, []) == 0
    assert re.search(r"1\n\n2\n== .* passed  p\n", capsys.readouterr().out)


def test_ci_begins_no_further_step_after_one_of_two_has_failed(check):
    status, begun, _ = check(as_ci=True, p="false", q="false", r="true", a="true")
    assert status == 1
    assert begun in ("p", "q", "pq", "qp")


def test_ci_runs_without_a_git_repository_but_release_check_refuses(check, capsys):
    clean = ci_steps()[-1].command
    shell("touch new")
    assert check(as_ci=True, a=clean)[:2] == (1, "a")
    shell("rm -rf .git")
    assert check(as_ci=True, a=clean)[:2] == (0, "a")
    with pytest.raises(SystemExit):
        check(a="true")
    assert "in a clone of the repository" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("system", "given", "used"),
    [("debian", "", "apt"), ("debian", "none", "none"), ("ubuntu", "", ""), ("fedora", "", "")],
)
def test_source_downloads_default_to_apt_only_on_debian(check, monkeypatch, system, given, used):
    monkeypatch.setattr("platform.freedesktop_os_release", lambda: {"ID": system})
    monkeypatch.delenv("DQLITE_PLACES", raising=False)
    if given:
        monkeypatch.setenv("DQLITE_PLACES", given)
    assert check(as_ci=True, a=f'test "$DQLITE_PLACES" = "{used}"')[0] == 0


@pytest.fixture
def real_steps(monkeypatch):
    monkeypatch.chdir(ROOT)
    return release_steps(1)


def test_a_full_release_runs_every_check_of_the_makefile(real_steps):
    assert len({step.name for step in real_steps}) == len(real_steps)
    run = set(re.findall(r"make (?!ready)(\S+)", " ".join(step.command for step in real_steps)))
    covered = run.union(*(CONTAINED.get(target, ()) for target in run))
    assert covered == set(re.findall(r"(?m)^  (\S+)", shell("make help-all"))) - NO_CHECKS


def test_the_hosted_jobs_run_each_step_of_ci():
    job = yaml.safe_load((ROOT / ".github/workflows/ci.yml").read_bytes())["jobs"]["linux"]
    command = job["steps"][-1]["run"].removeprefix(".ci/run ")
    parts = job["strategy"]["matrix"]["steps"]
    named = set(command.replace("${{ matrix.steps }}", " ".join(parts)).split())
    needed = {step.needs for step in ci_steps() if step.needs}
    assert named | needed == {step.name for step in ci_steps()}


def test_the_guide_has_a_time_for_each_step_of_ci():
    page = (ROOT / "docs/contributors/contribute.md").read_text("utf-8")
    timed = re.findall(r"(?m)^\| `([a-z-]+)` \| \d+:\d\d \|", page)
    assert timed == [step.name for step in ci_steps()]
    (named,) = re.findall(r"(?m)^\.ci/run --keep-going ([a-z -]+)", page)
    assert set(named.split()) <= set(timed)


def test_changed_file_invalidates_only_the_steps_that_depend_on_it(real_steps):
    def readers(path):
        return {step.name for step in short if step.depends_on(path)}

    short = [step for step in real_steps if step.level is Level.SHORT]
    assert readers("CHANGELOG.md") == {"docs", "lint", "test", "test-slow", "clean-checkout"}
    assert readers("tests/faults/life/judge.py") & {"life", "sanitize", "slice"} == {"life"}
    for path in ("dqlite_dbapi/pool.py", "native/member/a.c", "tests/support/ports.py", "new/file"):
        assert len(readers(path)) == len(short)


def test_a_step_depends_on_all_that_its_files_import(real_steps):
    imports = {
        (str(path), imported)
        for path in (*Path("tests").rglob("*.py"), *Path("benchmarks").rglob("*.py"))
        for module in re.findall(r"(?:from|import) ((?:tests|benchmarks)\S*)", path.read_text())
        for imported in (module.replace(".", "/") + end for end in (".py", "/"))
        if Path(imported).exists()
    }
    assert not {
        (step.name, path, imported)
        for step in real_steps
        for path, imported in imports
        if step.depends_on(path) and not step.depends_on(imported)
    }


def test_fault_matrix_sample_covers_every_fault_and_is_determined_by_its_seed():
    assert [each.fault for each in chosen_sample(1)] == list(FAULTS)
    assert chosen_sample(1) == chosen_sample(1) != chosen_sample(2)


@pytest.mark.usefixtures("check")
def test_table_says_how_much_of_each_sample_has_run(capsys):
    steps = [Step("short", "true", sample="6 of 30 steps")]
    for arguments in ([], ["--list"]):
        assert release_check.main(lambda seed: steps, arguments) == 0
        assert re.search(r"short +passed .* 6 of 30 steps ", capsys.readouterr().out)
