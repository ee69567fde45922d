"""An expense that a person approves, perhaps days later. While it waits, the flow holds no worker."""

from dataclasses import dataclass

from examples.flows import gateway
from relet import App, Context, Flow

app = App()


@dataclass
class Decision:
    approved: bool
    comment: str = ""


@app.task(name="expense.claim", unique="expense:{number}")
def claim(flow: Flow, number: int, employee: str, cents: int) -> str:
    """The manager has three days; then the director is asked and has three more."""
    for approver in ("manager", "director"):
        asking = flow.under(approver)  # the same step names in each pass of the loop
        asking.step(notify.call(approver, f"Please decide on expense {number} of {employee}."))
        if decision := asking.wait_for(f"expense:{number}", Decision, timeout="3d"):
            break
    else:
        decision = Decision(approved=False, comment="Nobody answered.")
    if decision.approved:
        flow.step(reimburse.call(cents), retry=20)
    outcome = "approved" if decision.approved else "declined"
    flow.step(notify.call(employee, f"Expense {number} was {outcome}. {decision.comment}"))
    return outcome


@app.task(name="expense.notify")
def notify(ctx: Context, person: str, text: str) -> None:
    """Send your mail or chat message here."""
    ctx.log(text, to=person)


@app.task(name="expense.reimburse")
def reimburse(ctx: Context, cents: int) -> str:
    return gateway.charge(-cents, idempotency_key=ctx.idempotency_key)
