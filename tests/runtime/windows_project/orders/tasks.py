"""A task of Django's own kind, and a request that enqueues it."""

from contextlib import suppress
from pathlib import Path

from django.db import transaction
from django_tasks import task


@task
def confirm(order: str) -> None:
    Path(f"{order}.confirmed").touch()


def place_orders() -> None:
    with suppress(KeyError), transaction.atomic():
        confirm.enqueue("rolled-back")
        raise KeyError
    with transaction.atomic():
        confirm.enqueue("committed")
