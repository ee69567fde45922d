"""Generate the table of the SQL statements that add or remove a state row, from their tags."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import relet.store
from docs.generators.markdown import page, table
from relet.store.db.statements import Block, generated_blocks, parse

SQL = Path(relet.store.__file__).parent / "sql"
GENERATED = "Generated in `db/backup_rows.py`"


def all_blocks() -> Iterator[tuple[str, str, Block]]:
    """Yield the file, the name and the block of every statement, including those that an engine replaces."""
    for file in sorted(SQL.rglob("*.sql"), key=lambda file: (file.parent, file.name)):
        for name, block in parse(file.read_text("utf-8")).items():
            yield file.relative_to(SQL).as_posix(), name, block
    for name, block in generated_blocks().items():
        yield GENERATED, name, block


def tables_in_tags(block: Block, prefix: str) -> list[str]:
    """Return the state tables that a block names in its tags with this prefix, such as "adds_"."""
    return [tag.removeprefix(prefix) for tag in block.tags if tag.startswith(prefix)]


def transitions() -> str:
    """Render TRANSITIONS.md, which lies beside the statements."""
    rows = []
    for file, name, block in all_blocks():
        copied, removed, added = (tables_in_tags(block, prefix) for prefix in ("from_", "removes_", "adds_"))
        if removed or added:
            place = file if file == GENERATED else f"[{file}]({file})"
            rows.append((place, f"`{name}`", ", ".join(copied), ", ".join(removed), ", ".join(added)))
    return page(
        "Every change of a job's state",
        f"""
        These {len(rows)} statements are all that add or remove a state row, either by themselves or through a function of
        the schema. The table comes from their [tags](README.md#transitions), which `tests/architecture/test_transitions.py`
        compares with the SQL.

        Most transitions take two statements in one transaction. The first copies the job from its old table and adds
        the new row, and the second removes the old row. A job that is copied from `nowhere` had no state row before.
        A statement in `sqlite/` or `postgres/` replaces the one of the same name on that engine.
        """,
        table(("File", "Statement", "Copies from", "Removes from", "Adds to"), rows),
        """
        No trigger or foreign key adds or removes a state row. Only three things write whole tables without these
        statements: the schema's migrations, `relet move` and `relet detach`. The last two are in `store/move/`.
        """,
    )
