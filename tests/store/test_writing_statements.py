"""Test which of an application's statements count as writes."""

import pytest

from relet.store.external_tx.statements import changes_rows, may_write


@pytest.mark.parametrize(
    ("sql", "is_row_change", "is_write"),
    [
        ("WITH paid AS (SELECT 1) INSERT INTO entry SELECT * FROM paid", True, True),
        ("with gone as (delete from entry returning id) select * from gone", True, True),
        ("/* tag */ -- note\n update entry set n = 1", True, True),
        ("create table if not exists entry (n integer)", False, True),
        ("with names as (select lower(replace(name, 'a', 'b')) from entry) select * from names", False, False),
        ("with due as (select id from entry for update) select * from due", False, False),
        ("select 'insert into entry'", False, False),
    ],
)
def test_statement_counts_by_what_it_does(sql: str, is_row_change: bool, is_write: bool):
    assert (changes_rows(sql), may_write(sql)) == (is_row_change, is_write)
