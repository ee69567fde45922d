"""A process without keys writes no plain text to an encrypted store."""

from collections.abc import Iterator

import pytest

from relet import App
from relet.errors import SettingsError
from tests.app.test_encryption import OLD, PLAINTEXT, both_engines, connect, dump, make_app
from tests.app.work import work_off

pytestmark = both_engines


@pytest.fixture
def keyless(url: str) -> Iterator[App]:
    """Yield an app without keys, whose store a worker with a key has used."""
    with make_app(url, OLD) as keyed:
        keyed.tasks["greet"].enqueue("first")
        assert work_off(keyed) == 1
    with make_app(url, "") as app:
        yield app


def test_every_write_of_a_value_is_refused(keyless: App, url: str):
    greet = keyless.tasks["greet"]
    with connect(url) as db:
        if url.startswith("sqlite"):
            db.execute("begin")
        with pytest.raises(SettingsError, match="RELET_KEYS"):
            greet.options(tx=db).enqueue(PLAINTEXT)
        db.commit()
    for write in (
        lambda: greet.enqueue(PLAINTEXT),
        lambda: keyless.enqueue_many([greet.call(PLAINTEXT)] * 2),
        lambda: keyless.emit("paid", PLAINTEXT),
        lambda: keyless.webhooks.add("http://127.0.0.1:8123/", ["job.dead"]),
        lambda: work_off(keyless),
        lambda: keyless.worker().start(),
    ):
        with pytest.raises(SettingsError, match="RELET_KEYS"):
            write()
    assert PLAINTEXT not in str(dump(url))


def test_queue_can_still_be_paused_and_the_audit_entry_has_no_details(keyless: App):
    keyless.queues["default"].pause()

    assert keyless.queues["default"].status().state == "paused"
    assert [(entry.act, entry.asked, entry.outcome) for entry in keyless.audit()] == [("queues.pause", {}, "done")]


@pytest.mark.usefixtures("keyless")
def test_plain_text_is_written_on_request_and_after_a_rotation_to_plain(url: str):
    with make_app(url, "plain") as plain:
        plain.tasks["greet"].enqueue(PLAINTEXT)
    with make_app(url, f"plain,{OLD}") as both:
        assert both.keys.rotate().left == 0

    with make_app(url, "") as restarted:
        restarted.tasks["greet"].enqueue(PLAINTEXT)
        assert work_off(restarted) == 2
