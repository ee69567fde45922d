"""A rotation covers the outbox and the receipts, and a process without keys cannot write to an encrypted outbox."""

from contextlib import closing

import pytest

from relet import App
from relet.errors import SettingsError
from tests.atomic.orms import SqlalchemyShop

OLD, NEW = "o" * 43, "n" * 43
RECEIPT = "insert into jobs_receipt values ('r', '', 'job', 0, 1, '\"4242\"')"


@pytest.fixture
def app_with(tmp_path, monkeypatch):
    def make(keys):
        monkeypatch.setenv("RELET_KEYS", keys)
        return App(f"sqlite:///{tmp_path}/jobs.db")

    return make


def start_relay(shop):
    with shop.db.connect() as sql:
        shop.new_relay().check(sql)


def test_old_key_is_not_needed_after_a_rotation(app_with, database_url):
    with app_with(OLD) as app, closing(SqlalchemyShop(app, database_url)) as shop:
        start_relay(shop)
        shop.request(lambda: shop.ship.enqueue(7))
        shop.sql(RECEIPT)
    with app_with(f"{NEW},{OLD}") as app, closing(SqlalchemyShop(app, database_url)):
        assert [key.values for key in app.keys.list() if not key.current] == [1, 1]
        assert app.keys.rotate().left == 0
    with app_with(NEW) as app, closing(SqlalchemyShop(app, database_url)) as shop:
        assert "4242" not in str(shop.sql("select result from jobs_receipt"))
        start_relay(shop)
        shop.relay()
        assert [job.args["n"] for job in shop.jobs()] == [7]


def test_rotation_without_the_app_reports_the_outbox_as_left(app_with, database_url):
    with app_with(OLD) as app, closing(SqlalchemyShop(app, database_url)) as shop:
        start_relay(shop)
    with app_with(f"{NEW},{OLD}") as bare:
        report = bare.keys.rotate()
    assert (report.left, "-A" in report.unchecked[0]) == (1, True)


def test_process_without_keys_cannot_write_to_an_encrypted_outbox(app_with, database_url):
    with app_with(OLD) as app, closing(SqlalchemyShop(app, database_url)) as shop:
        start_relay(shop)
    with app_with("") as app, closing(SqlalchemyShop(app, database_url)) as shop:
        with pytest.raises(SettingsError, match="RELET_KEYS"):
            shop.request(shop.ship.enqueue)
        assert shop.sql("select body from jobs_outbox") == []
