"""A sample app that charges customers, for the tests of bulk actions, customers and failure causes."""

from relet import App, Context
from relet.clock import Clock


def make_shop(url: str, clock: Clock | None = None) -> App:
    app = App(url, clock=clock)

    @app.task(name="charge", retry=1, customer="{customer}")
    def charge(ctx: Context, customer: str, n: int = 0, fails: str = "", password: str = "") -> None:
        ctx.cost("0.25")
        if fails:
            raise ValueError(f"{fails} {n}")

    del charge
    return app


def charges(app: App, customer: str, count: int = 1, fails: str = "") -> None:
    for n in range(count):
        app.enqueue_by_name("charge", {"customer": customer, "n": n, "fails": fails})


def states(app: App, customer: str) -> list[str]:
    """Return the states of the customer's jobs, oldest job first, without the undo jobs of flows."""
    return [str(job.state) for job in app.jobs.walk(customer=customer) if not job.task.endswith(".undo")][::-1]
