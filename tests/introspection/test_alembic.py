"""Check what Relet assumes about the internals of Alembic."""

import pytest
from alembic.autogenerate.api import AutogenContext
from alembic.runtime.migration import MigrationContext

from relet.errors import ReletError
from relet.introspection.alembic import add_name_filter


def test_added_filter_hides_a_name():
    context = AutogenContext(MigrationContext.configure(dialect_name="sqlite"))
    add_name_filter(context, lambda name, *_: name != "hidden")

    assert [context.run_name_filters(name, "table", {"schema_name": None}) for name in ("hidden", "seen")] == [
        False,
        True,
    ]


def test_context_without_the_filters_is_refused():
    with pytest.raises(ReletError, match="include_name"):
        add_name_filter(object(), bool)
