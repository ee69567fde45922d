"""Status, doctor and the worker's log name the encryption key that ready jobs need."""

from pathlib import Path
from typing import Any

import pytest

from relet import App
from relet.maintain.missing_keys import ReportMissingKeys
from tests.store.helpers import Worker


def test_missing_encryption_key_is_reported_in_the_status_the_doctor_output_and_the_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    url = f"sqlite:///{tmp_path}/jobs.db"
    events: list[dict[str, Any]] = []
    monkeypatch.setenv("RELET_KEYS", "k" * 43)
    with App(url) as producer:
        key = producer.enqueue_by_name("t", {}).info().encrypted_with
    monkeypatch.setenv("RELET_KEYS", "m" * 43)
    with App(url) as consumer:
        with consumer.shared.use() as store:
            Worker(store, tasks=["t"])
            report = ReportMissingKeys((), lambda _event, /, **fields: events.append(fields))
            report.run(store)
            report.run(store)

        (problem,) = consumer.status().problems
        assert f"no worker of queue default has the encryption key {key}" in problem.what
        assert problem.what in str(consumer.doctor())
    assert events == [{"queue": "default", "key_id": key}]
