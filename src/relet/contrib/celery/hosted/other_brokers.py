"""Notice Celery objects that were meant for different brokers, although the loader sends all their tasks to Relet."""

from __future__ import annotations

from functools import cache
from typing import Any

from relet.formats.redact import redact_url
from relet.introspection.celery import applications, known_broker_url, kombu_url
from relet.logs import get_logger
from relet.operations.doctor.findings import CELERY_ADVICE_CHECK, Findings, warning


def find_other_brokers(loader: object) -> Findings:
    """Report it if the Celery objects with this loader name more than one broker."""
    switched = [each for each in applications() if each.loader_cls == loader]
    named = sorted({(broker, each.main or "__main__") for each in switched if (broker := _broker_of(each))})
    if len({broker for broker, _ in named}) > 1:
        listed = ", ".join(f"{name} ({broker})" for broker, name in named)
        yield warning(
            CELERY_ADVICE_CHECK,
            f"the Celery objects {listed} name different brokers, but all their tasks go to Relet",
            'create an object that must keep its broker with Celery(loader="app"), or else give all one broker_url',
        )


def warn_of_other_brokers(celery: Any) -> None:
    """Log that finding, when the process first sends a task that was meant for this object's broker."""
    _warn_once(celery.loader_cls, _broker_of(celery))


@cache
def _warn_once(loader: object, _broker: str) -> None:
    for finding in find_other_brokers(loader):
        get_logger("relet.celery").warning("%s. Instead, %s", finding.found, finding.next)


def _broker_of(celery: Any) -> str:
    """Return the address of an object's first broker, without credentials and options, or "" if it names none."""
    urls = known_broker_url(celery) or ""
    url = urls.partition(";")[0] if isinstance(urls, str) else urls[0]
    try:
        parts = kombu_url.url_to_parts(url)
    except ValueError:  # Relet works whatever the URL is.
        return redact_url(url)
    port = f":{parts.port}" if parts.port else ""
    path = f"/{parts.path}" if parts.path else ""
    return url and redact_url(f"{parts.scheme}://{parts.hostname or ''}{port}{path}")
