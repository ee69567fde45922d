"""An ordinary Celery application, except for its import and its result backend. RELET_URL names the store."""

import time
from typing import Any

from relet.contrib.celery import Celery

app: Any = Celery("squares", backend="relet")


@app.task(acks_late=True)
def square(number: int) -> int:
    time.sleep(0.5)
    return number * number


@app.task
def total(squares: list[int]) -> int:
    return sum(squares)
