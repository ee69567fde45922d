"""Make a form act once, however often the browser sends it.

Each rendering of a page puts a new value into the hidden field `once` of its forms. A request with the same `once` and
the same input as an earlier one is a repeat, such as the second half of a double click.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from hashlib import sha256

import msgspec
from starlette.datastructures import FormData

from relet.errors import ReletError
from relet.operations.visitor import Visitor
from relet.web.perform import KEY_LOCK_US
from relet.web.problem import HttpProblem
from relet.web.request_pool import RequestPool

POLL_INTERVAL_S = 0.1


@dataclass(slots=True)
class Submission:
    job_id: bytes = b""
    """The id for the job that the action creates. A repeat after a crash gets the same one."""
    is_repeat: bool = False
    has_acted: bool = False
    """Whether the action has, or may have, taken effect. Otherwise the same form may be sent again."""
    result_path: str = ""
    """The page of the job or bulk action that the form has created, if any."""


@asynccontextmanager
async def submission_of(pool: RequestPool, visitor: Visitor, action: str, data: FormData) -> AsyncGenerator[Submission]:
    """Lock a form's submission while the block handles it. A repeat first waits for the earlier request to end."""
    if not data.get("once"):
        yield Submission()
        return
    scope = f"{visitor.via}:{visitor.name}"
    fields = [(name, str(value)) for name, value in data.multi_items() if name != "seen_at"]
    key = sha256(msgspec.json.encode([action, fields])).hexdigest()
    job_id = pool.app.ids.job()
    while True:
        row = await pool.run(lambda store: store.begin_once(scope, key, key, job_id, KEY_LOCK_US))
        if row.status is not None:
            yield Submission(is_repeat=True, result_path=row.answer or "")
            return
        if row.should_execute:
            break
        await asyncio.sleep(POLL_INTERVAL_S)
    submission = Submission(row.job_id)
    try:
        yield submission
    finally:
        with suppress(HttpProblem, ReletError):  # The user must still learn the result. The lock expires by itself.
            if submission.has_acted:
                await pool.run(lambda store: store.end_once(scope, key, 303, submission.result_path))
            else:
                await pool.run(lambda store: store.leave_once(scope, key))
