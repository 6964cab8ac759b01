"""The help of both commands is complete, its examples are valid, and the reference agrees."""

from __future__ import annotations

import shlex

import click
import pytest

from tests.support import commandpage

CONTEXTS = commandpage.contexts()
PARAMETERS = {
    f"{context.command_path} {parameter.opts[0]}": parameter
    for context in CONTEXTS
    for parameter in context.command.params
}
OPTIONS = {name: each for name, each in PARAMETERS.items() if isinstance(each, click.Option)}
EXAMPLES = sorted(
    {
        line
        for context in CONTEXTS
        for line in "\n".join(commandpage.example_lines(context.command))
        .replace("\\\n", "")
        .splitlines()
        if not line.startswith("export ")
    }
)


def test_command_reference_page_is_up_to_date():
    page = commandpage.PAGE.read_text(encoding="utf-8")
    assert page == commandpage.updated(page), f"run `{commandpage.UPDATE}`"


def test_the_reference_has_every_flag_below_its_command():
    page = commandpage.PAGE.read_text(encoding="utf-8")
    for context in CONTEXTS:
        title = context.command_path.removeprefix("python -m ")
        section = page.partition(f"# `{title}`\n")[2].partition("\n#")[0]
        options = (each for each in context.command.params if isinstance(each, click.Option))
        flags = [flag for each in options for flag in (*each.opts, *each.secondary_opts)]
        assert section
        assert [flag for flag in flags if flag not in section] == []


def test_every_argument_and_option_is_described():
    assert [name for name, each in PARAMETERS.items() if not getattr(each, "help", None)] == []


def test_every_value_has_a_name_and_every_number_a_default():
    values = {name: each for name, each in OPTIONS.items() if not each.is_flag}
    unnamed = [name for name, each in values.items() if not each.metavar]
    assert [name for name in unnamed if not isinstance(values[name].type, click.Choice)] == []
    numbers = [name for name, each in values.items() if each.metavar in (*commandpage.UNITS, "N")]
    assert [name for name in numbers if not values[name].show_default] == []


def test_text_defaults_are_shown_without_parentheses():
    shown = " ".join(commandpage.rendered().split())
    assert "[default: UTF-8]" in shown
    assert "[default: (" not in shown


def test_no_summary_is_cut_off_in_a_list_of_commands():
    lists = [each.command.get_help(each).partition("Commands:")[2] for each in CONTEXTS]
    assert [line for text in lists for line in text.splitlines() if line.endswith("...")] == []


@pytest.mark.parametrize("line", EXAMPLES)
def test_help_examples_parse(line, tmp_path, monkeypatch):
    """Its words are parsed, up to the point at which the command would run."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DQLITE_URL", "dqlite://127.0.0.1:9001/app")
    monkeypatch.setattr("dqlite_dbapi.cli.url_argument.hold_for", lambda _: None)  # starts a member
    for name in ("book.csv", "dump.sql"):
        (tmp_path / name).touch()
    line = line.partition(" <")[0].partition(" >")[0]
    known = [each for each in CONTEXTS if f"{line} ".startswith(f"{each.command_path} ")]
    context = max(known, key=lambda each: len(each.command_path))
    assert not isinstance(context.command, click.Group)
    words = shlex.split(line.removeprefix(context.command_path))
    with context.command.make_context(context.info_name, words) as parsed:
        assert not parsed.args
