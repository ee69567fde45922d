"""`app.webhooks`: register URLs that receive events, and inspect the messages that were sent to them.

added = app.webhooks.add("https://example.com/hook", events=["job.dead", "queue.paused"], queues=["billing"])
added.secret                                   # shown only once; the receiver verifies signatures with it

app.webhooks["example.com"].test()
"""

from __future__ import annotations

import builtins
from collections.abc import Iterable
from uuid import UUID

import msgspec

from relet.app.admin.base import PAGE, Handle, Handles
from relet.formats.duration import Duration
from relet.operations import webhooks
from relet.operations.python import run_and_count, run_idempotent, run_operation
from relet.records.webhooks import Delivery, DeliveryTry, WebhookInfo
from relet.rules.webhooks.webhook import ROTATION_US, Format
from relet.store.port.page import page_size


class AddedWebhook(msgspec.Struct, frozen=True):
    """The result of `app.webhooks.add`: the webhook that was created or changed."""

    name: str
    secret: str | None
    """The secret with which the receiver verifies signatures. Save it, because you cannot read it again later.

    None if the call changed an existing webhook and left its secret as it was.
    """


class WebhookHandle(Handle):
    """One outgoing webhook, as `app.webhooks["name"]` returns it."""

    _noun = "Webhook"

    def info(self) -> WebhookInfo:
        """Return the webhook's definition and state.

        Raises NotFound if the webhook does not exist, as all methods of a webhook do.
        """
        return run_operation(self._app, webhooks.show, name=self.name)

    def test(self, *, by: str = "") -> UUID:
        """Send a test event, of the type `webhook.test`, to the webhook's URL.

        Returns the id of the message. Pass it to `app.webhooks.attempts` to see whether the message arrived.
        """
        return UUID(run_operation(self._app, webhooks.test, by, name=self.name).delivery)

    def rotate(self, secret: str | None = None, *, keep: Duration = ROTATION_US / 1e6, by: str = "") -> str:
        """Replace the signing secret, and return the new one.

        For a while, Relet signs each message with both the old and the new secret, so that the receiver has time to
        switch. `keep` sets how long that lasts, and is one day by default.

        Raises UsageError if `secret` or `keep` is invalid.
        """
        return run_operation(self._app, webhooks.rotate, by, name=self.name, secret=secret, keep=keep).secret

    def disable(self, reason: str = "", *, by: str = "") -> bool:
        """Stop sending to the webhook, and drop its unsent messages. Returns False if it was already disabled."""
        return bool(run_and_count(self._app, webhooks.disable, by, name=self.name, reason=reason))

    def enable(self, *, by: str = "") -> bool:
        """Send new events to the webhook again. Returns False if it was not disabled."""
        return bool(run_and_count(self._app, webhooks.enable, by, name=self.name))

    def delete(self, *, by: str = "") -> None:
        """Delete the webhook. Sent messages stay in the history, and unsent ones are dropped."""
        run_operation(self._app, webhooks.delete, by, name=self.name)


class Webhooks(Handles[WebhookHandle]):
    """Use `app.webhooks` to manage the URLs to which Relet sends events. Get one with `app.webhooks["name"]`."""

    _handle = WebhookHandle

    def list(self) -> list[WebhookInfo]:
        """List all webhooks, by name."""
        return run_operation(self._app, webhooks.ls).webhooks

    def add(
        self,
        url: str,
        events: Iterable[str],
        *,
        name: str | None = None,
        queues: Iterable[str] = (),
        tasks: Iterable[str] = (),
        secret: str | None = None,
        format: Format = "standard",  # noqa: A002  both webhook standards use this term
        by: str = "",
    ) -> AddedWebhook:
        """Add a webhook that sends Relet's events to `url`, or change the webhook with the same name.

        - `events`: the names of the events to send, such as "job.dead", or "*" for all.
        - `name`: the webhook's name. The default is the URL's host, with a number added if that name is taken.
        - `queues`: send job events only for these queues. The default is all queues.
        - `tasks`: send job events only for these tasks. The default is all tasks.
        - `secret`: the secret with which messages are signed. By default, Relet generates one.
        - `format`: the message format, "standard" (the default) or "cloudevents".

        Raises UsageError for an invalid argument.
        """
        if not name:
            with self._app._shared_store.use("read") as store:
                name = webhooks.default_name(store, url)
        filters = {
            "events": [events] if isinstance(events, str) else list(events),
            "queues": [queues] if queues and isinstance(queues, str) else [*queues],
            "tasks": [tasks] if tasks and isinstance(tasks, str) else [*tasks],
        }
        added = run_operation(self._app, webhooks.put, by, name=name, url=url, **filters, secret=secret, format=format)
        return AddedWebhook(added.webhook.name, added.secret)

    def deliveries(
        self,
        webhook: str = "",
        *,
        state: str = "",
        job: UUID | str | None = None,
        before: UUID | None = None,
        limit: int = PAGE,
    ) -> builtins.list[Delivery]:
        """Return a page of outgoing webhook messages, newest first.

        - `webhook`: only messages to the webhook with this name.
        - `state`: only messages that are "pending", "delivered", "failed" or "dropped".
        - `job`: only messages about the job with this id.
        - `before`: to get the next page, pass the last id of the previous page.
        - `limit`: the page size, 500 by default.
        """
        page = {"job": job, "before": before, "limit": page_size(limit), "bodies": True}
        return run_operation(self._app, webhooks.deliveries, webhook=webhook, state=state, **page).deliveries

    def attempts(self, delivery_id: UUID | str) -> builtins.list[DeliveryTry]:
        """List each attempt that Relet has made to deliver one webhook message, oldest first.

        Raises NotFound if the message does not exist.
        """
        return run_operation(self._app, webhooks.delivery, id=delivery_id).tries

    def redeliver(self, delivery_id: UUID | str, *, job_id: UUID | None = None) -> UUID:
        """Send a webhook message again with the same id and body, and return the id of the job that sends it.

        Relet sends the message from a background job. If you may have to repeat this call, choose that job's id
        yourself, and pass it as `job_id`. A second call with the same id creates no second job.

        Raises NotFound if the message does not exist, and Refused if it is still being sent or its webhook is disabled.
        """
        sender_id = UUID(bytes=self._app.ids.job()) if job_id is None else job_id
        return UUID(run_idempotent(self._app, webhooks.redeliver, sender_id, id=delivery_id).job_id)
