"""Single webhook deliveries under a manual clock: secret rotation, Retry-After, and disabling a failing webhook."""

import asyncio
import base64
import hmac
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from relet import App, Cancel, RetryLater
from relet.clock import HOUR, MINUTE, SECOND
from relet.job.webhook import webhook_of
from relet.runtime.events import silent
from relet.settings import Settings
from relet.work.webhooks.delivery import Deliveries, DeliveryFailed
from tests.store.beds import Bed
from tests.store.conftest import *  # noqa: F403  the `bed` fixture
from tests.support.receiver import Receiver, status

pytestmark = pytest.mark.parametrize("engine", ["file", "postgres"])

ORIGINAL, NEWER, NEWEST, DEFAULT = SECRETS = [f"whsec_{letter * 32}" for letter in "ABCD"]


class Sender:
    """Sends the messages of the webhook "w" to a local receiver, without a worker."""

    def __init__(self, bed: Bed, stack: ExitStack, **settings: str) -> None:
        self.store = bed.open()
        self.receiver = stack.enter_context(Receiver())
        flags = {"url": bed.url, "webhook_allow": "127.0.0.1/32", "webhook_secret": DEFAULT, **settings}
        self.app = stack.enter_context(App(settings=Settings.load(flags, env={}), clock=getattr(bed, "clock", None)))
        self.store.put_webhook(webhook_of("w", self.receiver.url, ("job.dead",)), ORIGINAL, "ann")

    def enqueue(self) -> bytes:
        delivery_id = self.app.ids.job()
        assert self.store.send_webhook("w", "webhook.test", delivery_id)
        return delivery_id

    def send(self, delivery_id: bytes | None = None) -> int:
        return asyncio.run(Deliveries(self.app, silent).send(delivery_id or self.enqueue()))

    def signing_secrets(self, delivery_id: bytes | None = None) -> list[str]:
        """Send a message, and return the secret behind each of its signatures."""
        self.send(delivery_id)
        _, headers, body = self.receiver.received[-1]
        signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
        by_digest = {hmac.digest(base64.b64decode(secret[6:]), signed, "sha256"): secret for secret in SECRETS}
        return [by_digest[base64.b64decode(signature[3:])] for signature in headers["webhook-signature"].split()]

    def is_active_after_failure(self) -> bool:
        self.receiver.reply = status(500)
        with pytest.raises(DeliveryFailed):
            self.send()
        return self.store.insights.webhook("w").active


@pytest.fixture
def stack(bed: Bed) -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def sender(bed: Bed, stack: ExitStack) -> Sender:
    return Sender(bed, stack, webhook_patience="1h")


def test_messages_are_signed_with_both_the_old_and_the_new_secret_until_the_rotation_period_ends(
    bed: Bed, sender: Sender
):
    sender.store.rotate_webhook("w", NEWER, HOUR, "ann")
    enqueued_during_rotation = sender.enqueue()
    bed.advance(HOUR - SECOND)
    assert sender.signing_secrets() == [NEWER, ORIGINAL]
    bed.advance(SECOND)
    assert sender.signing_secrets(enqueued_during_rotation) == [NEWER]


def test_rotating_the_secret_again_does_not_extend_the_lifetime_of_the_original_secret(bed: Bed, sender: Sender):
    sender.store.rotate_webhook("w", NEWER, MINUTE, "ann")
    sender.store.rotate_webhook("w", NEWEST, HOUR, "ann")
    bed.advance(MINUTE)
    assert sender.signing_secrets() == [NEWEST, NEWER]


def test_rotating_the_secret_again_can_shorten_the_lifetime_of_the_original_secret(bed: Bed, sender: Sender):
    sender.store.rotate_webhook("w", NEWER, HOUR, "ann")
    sender.store.rotate_webhook("w", NEWEST, MINUTE, "ann")
    bed.advance(MINUTE)
    assert sender.signing_secrets() == [NEWEST]


def test_webhook_signs_with_its_own_secret_and_not_the_default(sender: Sender):
    assert sender.signing_secrets() == [ORIGINAL]


@pytest.mark.parametrize("change", ["disabled", "deleted"])
def test_webhook_message_is_not_sent_if_the_webhook_was_disabled_or_deleted_meanwhile(sender: Sender, change: str):
    delivery_id = sender.enqueue()
    if change == "disabled":
        sender.store.disable_webhook("w", "ann", "moved")
    else:
        sender.store.delete_webhook("w")
    with pytest.raises(Cancel):
        sender.send(delivery_id)
    assert sender.receiver.connections == 0


def test_message_goes_to_the_url_that_the_webhook_has_when_it_is_sent(sender: Sender):
    delivery_id = sender.enqueue()
    sender.store.put_webhook(webhook_of("w", f"{sender.receiver.url}/moved", ("job.dead",)), NEWEST, "ann")
    assert sender.signing_secrets(delivery_id) == [ORIGINAL]
    assert sender.receiver.received[0].path == "/hook/moved"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "header", "delay_us"), [(429, "0", SECOND), (429, "90", 90 * SECOND), (503, "86400", HOUR)]
)
def test_retry_after_delay_is_clamped_to_between_a_second_and_an_hour(
    sender: Sender, code: int, header: str, delay_us: int
):
    sender.receiver.reply = status(code, f"retry-after: {header}")
    with pytest.raises(RetryLater) as raised:
        sender.send()
    assert raised.value.delay_us == delay_us


@pytest.mark.parametrize(("code", "header"), [(500, "90"), (429, "whenever")])
def test_retry_after_header_is_ignored_if_it_is_invalid_or_does_not_apply_to_the_status_code(
    sender: Sender, code: int, header: str
):
    sender.receiver.reply = status(code, f"retry-after: {header}")
    with pytest.raises(DeliveryFailed):
        sender.send()


def test_webhook_is_disabled_after_failing_for_configured_time(bed: Bed, sender: Sender):
    assert sender.is_active_after_failure()
    bed.advance(HOUR - SECOND)
    assert sender.is_active_after_failure()
    bed.advance(SECOND)
    assert not sender.is_active_after_failure()


def test_successful_delivery_resets_the_timer_that_disables_a_failing_webhook(bed: Bed, sender: Sender):
    assert sender.is_active_after_failure()
    sender.receiver.reply = status(200)
    sender.send()
    bed.advance(2 * HOUR)
    assert sender.is_active_after_failure()


def test_failing_webhook_is_never_disabled_when_the_failure_time_limit_is_set_to_zero(bed: Bed, stack: ExitStack):
    sender = Sender(bed, stack, webhook_patience="0s")
    assert sender.is_active_after_failure()
    bed.advance(1000 * HOUR)
    assert sender.is_active_after_failure()
