"""Before new code takes over: which of the jobs that wait it could not run."""

from __future__ import annotations

from relet.cli.exits import Problem
from relet.cli.output import Output
from relet.errors import ReletError
from relet.settings import Settings


def tell_of_misfits(out: Output) -> None:
    """Says nothing if all fit. What cannot be looked at hinders nobody."""
    try:
        flaws = _found(Settings.load())
    except (Problem, ReletError):
        return
    for found, remedy in flaws:
        out.say(f"{found}\n  {remedy}")


def _found(settings: Settings) -> list[tuple[str, str]]:
    """What is wrong, and what to do. Imports when it is called: a supervisor has no use for all that."""
    from contextlib import closing

    from relet.cli.lookup import find_app
    from relet.doctor.tasks import check_waiting
    from relet.store.open import open_store
    from relet.store.schema import look

    if not settings.app or not look(settings.url).usable:
        return []
    tasks = find_app(settings).app.tasks
    with closing(open_store(settings.url, keys=settings.keys)) as store:
        return [(one.found, one.next) for one in check_waiting(tasks, store.insights) if one.level != "ok"]
