"""A product that imports each customer's contacts from a CRM, and writes a score for each contact back.

The CRM is imitated by a file with one line for each request, which `__main__.py` checks.
"""

import json
import os
import time
from dataclasses import dataclass

from relet import App, Context, Limit

CONTACTS_PER_PAGE = 2

app = App()
crm = Limit("crm", concurrency=1, rate="5/s", per="customer")
one_writer = Limit("crm-writes", concurrency=1, per="customer", counts="calls")


@dataclass
class Score:
    customer_id: int
    contact_id: int


def request_crm(kind: str, customer_id: int, ids: list[int]) -> None:
    began = time.time()
    time.sleep(0.02)
    request = {"kind": kind, "customer": customer_id, "ids": ids, "began": began, "ended": time.time()}
    with open(os.environ["CRM_REQUESTS"], "a") as file:  # noqa: PTH123  the path comes as text
        file.write(json.dumps(request) + "\n")


@app.task(customer="{customer_id}")
def connect(customer_id: int, pages: int) -> None:  # noqa: ARG001  the option `customer` reads it
    import_contacts.enqueue(pages)


@app.task(limits=[crm])
def import_contacts(ctx: Context, pages: int) -> None:
    assert ctx.customer is not None
    customer_id = int(ctx.customer)
    for page in range(ctx.last_checkpoint(int, default=0), pages):
        ctx.limits["crm"].take()
        request_crm("read", customer_id, [page])
        ctx.cost("0.01")
        contacts = range(page * CONTACTS_PER_PAGE, (page + 1) * CONTACTS_PER_PAGE)
        app.enqueue_many(write_back.call(Score(customer_id, contact)) for contact in contacts)
        ctx.checkpoint(page + 1, may_snooze=True)


@app.chunk_task(size=50, wait="3s", customer="{scores.customer_id}", limits=[one_writer])
def write_back(scores: list[Score]) -> None:
    (customer_id,) = {score.customer_id for score in scores}
    request_crm("write", customer_id, [score.contact_id for score in scores])
