"""Test which of an application's statements count as writes."""

import pytest

from relet.store.external_tx.statements import changes_rows


@pytest.mark.parametrize(
    ("sql", "is_row_change"),
    [
        ("WITH paid AS (SELECT 1) INSERT INTO entry SELECT * FROM paid", True),
        ("with gone as (delete from entry returning id) select * from gone", True),
        ("/* tag */ -- note\n update entry set n = 1", True),
        ("create table if not exists entry (n integer)", False),
        ("with names as (select lower(replace(name, 'a', 'b')) from entry) select * from names", False),
        ("with due as (select id from entry for update) select * from due", False),
        ("with names as (select (replace (name, 'a', 'b')) from entry) select * from names", False),
        ("replace into entry values (1)", True),
        ("select 'insert into entry'", False),
    ],
)
def test_statement_counts_by_what_it_does(sql: str, is_row_change: bool):
    assert changes_rows(sql) == is_row_change
