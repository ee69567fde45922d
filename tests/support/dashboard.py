"""Set up what the dashboard's tests cannot reach through public names."""

import pytest

from relet import App
from relet.web.pages import flows


def check_health(app: App) -> None:
    """Count the finished runs and judge the queues' health, as a worker does in the background."""
    with app._shared_store.use() as store:
        store.count_ends(1_000)
        store.evaluate_health(app.settings.health_rules)


def limit_flow_counts(monkeypatch: pytest.MonkeyPatch, cap: int) -> None:
    """Make the Flows page count only the newest `cap` flows."""
    monkeypatch.setattr(flows, "CAP", cap)
