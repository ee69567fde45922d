"""The generated reference matches the code."""

from __future__ import annotations

# argparse exposes the arguments of a parser only through private names.
# pyright: reportPrivateUsage=false, reportUnknownMemberType=false
import re
from argparse import SUPPRESS, ArgumentParser, _SubParsersAction
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

import pytest

import relet
from docs.generate import PAGES, REFERENCE
from docs.generators.api import PUBLIC_OBJECTS
from docs.generators.command_line import SIMILAR_COMMANDS
from docs.generators.groups import grouped
from docs.generators.signatures import fields_of
from docs.generators.subjects import subjects_of
from relet.app.admin.attributes import AdminMixin
from relet.app.admin.jobs import JobConditions
from relet.app.tasks.options import CallOptions, TaskOptions
from relet.cli.program import build
from relet.formats.redact import Redactor
from relet.settings import table
from relet.store.open import open_store

VIEWS = REFERENCE / "views.md"


def api_text() -> str:
    return "\n".join(subject.text for subject in subjects_of(REFERENCE / "api.md"))


@pytest.mark.slow
@pytest.mark.parametrize("name", PAGES)
def test_generated_reference_page_is_up_to_date(name: str) -> None:
    assert (REFERENCE / name).read_text("utf-8") == PAGES[name](), "run: python docs/generate.py"


def test_reference_has_section_for_every_admin_api_of_app() -> None:
    app = relet.App("sqlite://")
    public = {f"app.{name}": type(getattr(app, name)) for name in AdminMixin.__annotations__ if name[0] != "_"}
    assert public.items() <= {thing.name: thing.kind for thing in PUBLIC_OBJECTS}.items()
    assert len(public) > 10


@pytest.mark.slow
def test_api_reference_lists_a_method_with_its_types_its_defaults_and_its_async_variant() -> None:
    text = api_text()
    section = text.partition("### `job.cancel`\n")[2].partition("###")[0]
    assert 'reason: str = ""' in section
    assert "grace: Duration | None = None" in section
    assert "-> bool" in section
    assert "`job.acancel`" in section
    assert "`app._mocks" not in text, "what is for other parts of the package is not for users"


def test_reference_lists_every_exported_name_and_option() -> None:
    text = api_text()
    names = [*relet.__all__, *TaskOptions.__annotations__, *CallOptions.__annotations__]
    assert not [name for name in names if f"`{name}" not in text]


def test_repository_lists_every_option_and_every_member_of_ctx_and_flow() -> None:
    options = (REFERENCE / "options.md").read_text("utf-8")
    task_options, _, call_options = options.partition("## Options of a call")
    assert not [name for name in TaskOptions.__annotations__ if f"| `{name}` |" not in task_options]
    assert not [name for name in CallOptions.__annotations__ if f"`{name}`" not in call_options]
    listed = set(re.findall(r"`(?:ctx\.|flow\.)?(\w+)[`(]", (REFERENCE / "methods.md").read_text("utf-8")))
    members = {name for kind in (relet.Flow, relet.AsyncFlow) for name in dir(kind) if not name.startswith("_")}
    assert {*members, "lease"} <= listed


def test_repository_lists_every_admin_api_of_app_and_every_filter() -> None:
    text = (REFERENCE / "methods.md").read_text("utf-8")
    assert not [name for name in AdminMixin.__annotations__ if name[0] != "_" and f"- `app.{name}." not in text]
    assert not [name for name in fields_of(JobConditions) if f"| `{name}` |" not in text]


def test_page_of_masked_names_agrees_with_the_redactor() -> None:
    masked, _, visible = (REFERENCE / "masked-names.md").read_text("utf-8").partition("**Other names")
    names = re.findall(r"`([\w-]+)`", masked.partition("Booleans")[0])
    assert len(names) > 30
    assert not [name for name in names if not Redactor().hides(name)]
    assert [name for name in re.findall(r"`(\w+)`", visible) if Redactor().hides(name)] == ["secret_card_number"]


def test_grouping_lists_each_name_once_and_refuses_one_that_is_gone() -> None:
    groups = {"Patterns": "keep_*", "Names": "url keep_dead"}
    expected = {"Patterns": ["keep_audit"], "Names": ["url", "keep_dead"], "Rest": ["poll"]}
    assert grouped(["poll", "keep_dead", "keep_audit", "url"], groups, rest="Rest") == expected
    with pytest.raises(ValueError, match="url"):
        grouped(["keep_dead", "keep_audit"], groups, rest="Rest")


def test_every_option_in_the_api_reference_has_a_description() -> None:
    rows = [line for line in api_text().splitlines() if line.startswith("| `")]
    assert len(rows) > 100
    assert not [row for row in rows if re.search(r"\| +\|", row)]


def test_api_reference_links_to_an_option_list_wherever_kwargs_are_untyped() -> None:
    sections = api_text().split("\n### ")
    untyped = [section for section in sections if re.search(r"\*(given|wanted|options): Any", section)]
    assert untyped
    assert not [section.split()[0] for section in untyped if "](" not in section]


def test_api_reference_exposes_no_internal_method_that_takes_an_id_as_bytes() -> None:
    assert not re.findall(r"\w*id: bytes", api_text())


def _commands(parser: ArgumentParser, name: str = "relet") -> Iterator[tuple[str, ArgumentParser]]:
    yield name, parser
    for action in parser._actions:
        if isinstance(action, _SubParsersAction):
            for verb, sub in cast("dict[str, ArgumentParser]", action.choices).items():
                yield from _commands(sub, f"{name} {verb}")


@pytest.mark.slow
def test_reference_lists_every_flag_under_its_command() -> None:
    head, *sections = (REFERENCE / "command-line.md").read_text("utf-8").split("\n## relet ")
    text = {section.split()[0]: section for section in sections}
    for like in SIMILAR_COMMANDS:
        text[like] += text[SIMILAR_COMMANDS[like]]
    settings = {row.flag for row in table()}
    missing = [
        f"{name} {flag}"
        for name, parser in _commands(build("*"))
        for flag, action in parser._option_string_actions.items()
        if action.help != SUPPRESS
        if name != "relet" and flag not in ("-h", "--help") and not (name == "relet worker" and flag in settings)
        if not re.search(rf"(?<![\w-]){flag}(?![\w-])", head + text[name.split()[1]])
    ]
    assert not missing


@pytest.mark.slow
def test_flag_hidden_from_the_help_is_also_left_out_of_the_cli_reference() -> None:
    assert "--until-eof" in dict(_commands(build("cluster")))["relet cluster node"]._option_string_actions
    assert "--until-eof" not in PAGES["command-line.md"]()


def test_reference_lists_every_setting() -> None:
    assert all(f"`{row.name}`" in (REFERENCE / "settings.md").read_text("utf-8") for row in table())


# ── views ───────────────────────────────────────────────────────────────────────────────────────────────────────────
def _documented_views() -> dict[str, list[str]]:
    """The columns of each view, as the block below its heading lists them."""
    found = re.findall(r"^## (v_\w+)\n.*?```text\n([^`]+)```", VIEWS.read_text("utf-8"), re.DOTALL | re.MULTILINE)
    return {view: columns.split() for view, columns in found}


def test_sql_views_have_documented_columns_on_sqlite(tmp_path: Path) -> None:
    import apsw

    open_store(f"sqlite:///{tmp_path}/jobs.db").close()
    connection: Any = apsw.Connection(f"{tmp_path}/jobs.db")
    for view, columns in _documented_views().items():
        assert [row[1] for row in connection.execute(f"pragma table_info(relet_{view})")] == columns
    connection.close()
    assert len(_documented_views()) == 8


def test_sql_views_have_documented_columns_on_postgres(migrated_pg_url: str) -> None:
    import psycopg

    connection: Any
    with psycopg.connect(migrated_pg_url) as connection:
        for view, columns in _documented_views().items():
            described: list[Any] = connection.execute(f"select * from relet.{view}").description
            assert [column.name for column in described] == columns
