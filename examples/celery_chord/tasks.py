"""An ordinary Celery application. CELERY_LOADER and RELET_URL make Relet its broker and its result backend."""

import time
from typing import Any

from celery import Celery  # pyright: ignore[reportMissingTypeStubs]  Celery has no type hints

app: Any = Celery("squares", backend="relet")


@app.task(acks_late=True)
def square(number: int) -> int:
    time.sleep(0.5)
    return number * number


@app.task
def total(squares: list[int]) -> int:
    return sum(squares)
