"""A subscription that charges every 30 days until the customer cancels it. Each month is one round of the flow."""

from datetime import timedelta

from examples.flows import gateway
from relet import App, Context, Flow, Retry

app = App()


@app.task(name="subscription.bill", unique="subscription:{customer}")
def subscription(flow: Flow, customer: str, cents: int, month: int = 1) -> int:
    """Charge one month, then wait for the next. Return the number of months that were paid."""
    cancelled = f"cancelled:{customer}"
    # This wait receives a cancellation that was sent after the last round had stopped waiting.
    if flow.wait_for(cancelled, bool, timeout=0, key="before charging"):
        return month - 1
    renewal = flow.now() + timedelta(days=30)
    flow.step(charge.call(cents), retry=Retry(outage=20))
    if flow.wait_for(cancelled, bool, timeout=renewal):
        return month
    return flow.again(customer, cents, month + 1)


@app.task(name="subscription.charge")
def charge(ctx: Context, cents: int) -> str:
    """Charge the customer once. The idempotency key is different in each round."""
    return gateway.charge(cents, idempotency_key=ctx.idempotency_key)
