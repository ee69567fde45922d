"""Record the webhook event for an ended job that has a `notify` URL.

The event holds a copy of the URL. The job may therefore be deleted in any way before a worker has turned the event into
a message.
"""

from __future__ import annotations

import json
from collections.abc import Mapping

from relet.job.job import options_of
from relet.job.state import State
from relet.store.db.script import SqlScript, SqlStep

_URL_FIELD = "notify_secret"
"""The field of the event's details that holds the URL.

Older workers copy all details into the body of the message. They redact this field, because its name ends in "secret".
"""


def record_notify_events(ended: Mapping[bytes, State]) -> SqlScript[None]:
    """Add an event to the table `outbox` for each of these jobs. `ended` gives each job's new state by its id."""
    rows = yield SqlStep("job_options", [{"job_id": job_id} for job_id in ended], fetch=True)
    details = {job_id: json.dumps({_URL_FIELD: options_of(options).notify}) for job_id, options in rows}
    events = [
        {"job_id": job_id, "event": f"job.{state}", "details": details.get(job_id)}
        for job_id, state in sorted(ended.items())
    ]
    yield SqlStep("outbox_notify", events)


def recorded_notify_url(details: str | None) -> str:
    """Return the URL in an event's details. Return "" if an older version of Relet recorded the event without it."""
    return json.loads(details or "{}").get(_URL_FIELD) or ""
