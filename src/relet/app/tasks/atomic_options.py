"""Check the options `atomic` and `isolation` when a task is declared."""

from __future__ import annotations

from collections.abc import Sequence

from relet.app.tasks.options import TaskSpec
from relet.errors import DefinitionError
from relet.logs import get_logger
from relet.store.external_tx.application import ApplicationDatabase

_LOG = get_logger("relet.atomic")

NO_DATABASE_ADVICE = (
    'In Django, add "relet.contrib.django" and "relet.contrib.django.atomic" to INSTALLED_APPS. With SQLAlchemy, '
    "create a relet.contrib.sqlalchemy.Database, and pass it as atomic=."
)


def checked_database(
    task: str, given: object, databases: Sequence[ApplicationDatabase], *, is_async: bool
) -> ApplicationDatabase:
    """Return the database that the option `atomic` names. Raises DefinitionError."""
    if given is True and len(databases) != 1:
        problem = (
            "several databases. Pass one of them as atomic=." if databases else f"no database. {NO_DATABASE_ADVICE}"
        )
        raise DefinitionError(f"task {task!r}: atomic=True cannot be used, because the app has {problem}")
    database = databases[0] if given is True else given
    if not isinstance(database, ApplicationDatabase) or database not in databases:
        raise DefinitionError(f"task {task!r}: atomic= takes True, or a Database that was created for the task's app.")
    if is_async and not database.is_async:
        raise DefinitionError(
            f"task {task!r}: an async task cannot be atomic on a blocking database, such as Django's. Write the task "
            "with `def`. With SQLAlchemy, you can also create the Database from an async_sessionmaker."
        )
    if database.is_async and not is_async:
        raise DefinitionError(
            f"task {task!r}: its Database is async, so the task must be `async def`. For a plain function, create "
            "another Database from a blocking sessionmaker."
        )
    return database


def is_serializable(task: str, isolation: object, *, is_atomic: bool) -> bool:
    """Return whether the option `isolation` asks for serializable transactions. Raises DefinitionError."""
    if isolation is None:
        return False
    if not isinstance(isolation, str) or isolation.lower() != "serializable":
        raise DefinitionError(
            f'task {task!r}: isolation={isolation!r} is not valid. Write isolation="serializable", or leave the option '
            "out to use the level of your connections."
        )
    if not is_atomic:
        raise DefinitionError(f"task {task!r}: isolation= applies only to an atomic task. Add the option atomic.")
    return True


def is_isolation_attribute(value: object) -> bool:
    """Return whether an atomic class's attribute `isolation` is the option, and not one for other purposes."""
    return isinstance(value, str) and value.lower() == "serializable"


def check_atomic_task(task: str, spec: TaskSpec) -> None:
    """Raise DefinitionError if the task is atomic, but of a kind that has no single call for a receipt."""
    reasons = {
        "a flow cannot be atomic, because it runs many times. Make its steps atomic instead": spec.flow,
        "a chunk task cannot be atomic, because the jobs of a chunk change between runs. Use @app.task": spec.chunk,
        "a remote task cannot be atomic, because it does not run in Python": spec.executor == "remote",
        "a continuous routine cannot be atomic, because all its calls belong to one job. Let it enqueue an atomic "
        "task": spec.idle_us is not None,
    }
    if spec.atomic is not None and (reason := next((text for text, applies in reasons.items() if applies), None)):
        raise DefinitionError(f"task {task!r}: {reason}.")


def is_atomic_attribute(task: str, value: object, databases: Sequence[ApplicationDatabase]) -> bool:
    """Return whether a class's attribute `atomic` is the option. Older classes may use that name for other purposes."""
    if value is True and not databases:
        _LOG.warning(
            "task %s is not atomic despite its attribute, because the app has no database. %s", task, NO_DATABASE_ADVICE
        )
        return False
    return value is True or isinstance(value, ApplicationDatabase)
