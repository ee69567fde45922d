"""`store/sql/TRANSITIONS.md` is complete: whatever adds or removes a state row has a tag that says so."""

import ast
import re
from pathlib import Path

import pytest

from docs.generators.transitions import SQL, all_blocks, tables_in_tags
from relet.store.db.statements import Block

STORE = SQL.parent
ARCHITECTURE = Path(__file__).parents[2] / "ARCHITECTURE.md"

_TABLE = r'"?relet"?[._]"?(waiting|scheduled|ready|running|dead|finished)(?:_other)?\b'
_ADDS = re.compile(rf"(?i)\b(?:into|copy)\s+{_TABLE}")
_REMOVES = re.compile(rf"(?i)\b(?:delete\s+from|truncate(?:\s+table)?|drop\s+table)\s+(?:only\s+)?{_TABLE}")
_DETACHES = re.compile(rf"(?i)\balter\s+table\s+{_TABLE}\s+detach\b")
_HANDS_ON_CLAIM = re.compile(r"(?is)\bupdate\s+relet\.running\b(?:(?!\bwhere\b).)*\b(job_id|session_id|epoch)\s*=")
_WRITES_ANY_TABLE = re.compile(r"(?i)\b(insert into|delete from|truncate|drop table) (relet[._])?(%[Is]|\{\})")


def schema_of(engine: str) -> str:
    return re.sub(r"--.*", "", (STORE / engine / "schema.sql").read_text("utf-8"))


FUNCTIONS = {
    found[1]: found[0]
    for found in re.finditer(r"(?s)create function relet\.(\w+)\(.*?\$\$.*?\$\$", schema_of("postgres"))
}
MACROS = {name: block.sql for _, name, block in all_blocks() if "macro" in block.tags}


def changes_of(sql: str, callers: frozenset[str] = frozenset()) -> set[str]:
    """Return the tags that this SQL needs, including those for the functions and macros that it calls."""
    tags = {f"adds_{table}" for table in _ADDS.findall(sql)}
    tags |= {f"removes_{table}" for table in (*_REMOVES.findall(sql), *_DETACHES.findall(sql))}
    for name in set(re.findall(r"relet\.(\w+)\(", sql)) - callers:
        tags |= changes_of(FUNCTIONS.get(name, "") + MACROS.get(name, ""), callers | {name})
    return tags


def declared_changes(block: Block) -> set[str]:
    return {tag for tag in block.tags if tag.startswith(("adds_", "removes_"))}


@pytest.mark.parametrize(
    ("sql", "tags"),
    [
        ("INSERT OR IGNORE INTO\n  relet.ready (job_id) values (1)", {"adds_ready"}),
        ("with d as (delete from only relet_dead) insert into relet.finished_other", {"removes_dead", "adds_finished"}),
        ("select relet.enqueue_single_once()", {"adds_ready", "adds_scheduled", "adds_waiting"}),
        ("insert into relet.ready_count select * from relet.ready", set[str]()),
    ],
)
def test_scan_finds_each_form_of_a_change(sql: str, tags: set[str]) -> None:
    assert changes_of(sql) == tags


def test_tags_name_the_state_rows_that_each_statement_adds_and_removes() -> None:
    needed = {f"{file}: {name}": changes_of(block.sql) for file, name, block in all_blocks()}
    declared = {f"{file}: {name}": declared_changes(block) for file, name, block in all_blocks()}
    assert {name: tags for name, tags in needed.items() if tags != declared[name]} == {}


def test_statement_that_only_adds_a_state_row_names_where_the_job_was() -> None:
    def is_explained(block: Block) -> bool:
        only_adds = tables_in_tags(block, "adds_") and not tables_in_tags(block, "removes_")
        return bool(only_adds) == bool(tables_in_tags(block, "from_"))

    assert [f"{file}: {name}" for file, name, block in all_blocks() if not is_explained(block)] == []


def test_only_the_files_of_the_reading_list_begin_hand_on_or_end_a_claim() -> None:
    files = {
        file
        for file, _, block in all_blocks()
        if {"adds_running", "removes_running"} & set(block.tags) or _HANDS_ON_CLAIM.search(block.sql)
    }
    assert files == {
        "fence.sql",
        "postgres/fence.sql",
        "postgres/turn.sql",
        "sqlite/claim.sql",
        "sqlite/claim_wide.sql",
    }
    assert [file for file in files if f"`store/sql/{file}`" not in ARCHITECTURE.read_text("utf-8")] == []
    assert not _HANDS_ON_CLAIM.search(schema_of("postgres") + schema_of("sqlite").replace("relet_", "relet."))


def test_no_trigger_or_foreign_key_adds_or_removes_a_state_row() -> None:
    outside_functions = schema_of("postgres")
    for function in FUNCTIONS.values():
        outside_functions = outside_functions.replace(function, "")
    assert "create function" not in outside_functions, "The scan has missed a function."
    triggers = " ".join(re.findall(r"execute function (relet\.\w+\()", outside_functions))

    assert triggers
    assert changes_of(triggers) == changes_of(schema_of("sqlite")) == set()
    assert not re.search(r"(?i)on delete cascade|create rule", schema_of("postgres") + schema_of("sqlite"))


def test_only_known_functions_write_to_a_table_whose_name_they_compute() -> None:
    found = {name for name, function in FUNCTIONS.items() if _WRITES_ANY_TABLE.search(function)}
    assert found == {
        "retire",  # It also names `finished`, so its caller has the tags.
        "sweep_retired",  # It deletes the history of jobs.
    }
    assert not re.search("'(waiting|scheduled|ready|running|dead|finished)'", FUNCTIONS["sweep_retired"])


def strings_in(source: str) -> list[str]:
    """Return the string literals of a module. An f-string has `{}` for each of its values."""
    nodes = list(ast.walk(ast.parse(source)))
    constants = [node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)]
    formatted = [node.values for node in nodes if isinstance(node, ast.JoinedStr)]
    return constants + [
        "".join(str(part.value) if isinstance(part, ast.Constant) else "{}" for part in parts) for parts in formatted
    ]


def test_python_composes_no_other_statement_that_could_change_a_state_row() -> None:
    composing = set[str]()
    for file in STORE.parent.rglob("*.py"):
        source = file.read_text("utf-8")
        if re.search(r"(?i)(insert|replace|merge)[ a-z]* into|delete from|truncate |drop table", source):
            texts = strings_in(source)
            assert changes_of(" ; ".join(texts)) == set(), f"Move the statement from {file} to store/sql/."
            if any(map(_WRITES_ANY_TABLE.search, texts)):
                composing.add(file.relative_to(STORE.parent).as_posix())

    assert {file for file in composing if not file.startswith("store/move/")} == {
        "store/db/backup_rows.py",  # Its statements have tags.
        "store/external_tx/outbox.py",  # This and the next write to the application's database.
        "store/external_tx/receipts.py",
    }
