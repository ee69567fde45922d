"""An expense claim that a person approves, perhaps days later. The flow occupies no worker while it waits."""

from dataclasses import dataclass

from examples.flows import gateway
from relet import App, Context, Flow, Retry

app = App()


@dataclass
class Decision:
    approved: bool
    comment: str = ""


@app.task(name="expense.claim")
def claim(flow: Flow, number: int, employee: str, cents: int) -> str:
    """Wait up to three days for the manager's decision, then up to three more days for the director's."""
    for approver in ("manager", "director"):
        scope = flow.under(approver)  # The scope lets each iteration reuse the same step names.
        scope.step(notify.call(approver, f"Please decide on expense {number} of {employee}."))
        flow.publish("status", f"waiting for the {approver}")  # The employee's page calls job.read("status", str).
        if decision := scope.wait_for(f"expense:{number}", Decision, timeout="3d"):
            break
    else:
        decision = Decision(approved=False, comment="No approver answered in time.")
    if decision.approved:
        flow.step(reimburse.call(cents), retry=Retry(outage=20))
    outcome = "approved" if decision.approved else "declined"
    flow.publish("status", outcome)
    flow.step(notify.call(employee, f"Expense {number} was {outcome}. {decision.comment}"))
    return outcome


@app.task(name="expense.notify")
def notify(ctx: Context, person: str, text: str) -> None:
    """Log a notification. A real app would send an email or a chat message here."""
    ctx.log(text, to=person)


@app.task(name="expense.reimburse")
def reimburse(ctx: Context, cents: int) -> str:
    return gateway.charge(-cents, idempotency_key=ctx.idempotency_key)
