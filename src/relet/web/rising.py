"""Keep the exported Prometheus counters from decreasing, even if the store's counters decrease.

The store's counters can drop after a failover to a server that lacks the last second of writes. They can also drop when
they are read from a replica. Prometheus treats any decrease as a reset to zero, so a drop from 500 to 499 would count
as 499 new events (prometheus.io/docs/prometheus/latest/querying/functions, `rate` and `increase`).

After a drop, an offset is therefore added, so that the exported value continues from where it was.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from threading import Lock

from prometheus_client.core import Metric

_CUMULATIVE_TYPES = frozenset({"counter", "histogram"})


class Rising:
    """Remembers the counter values that a web server has exported."""

    def __init__(self) -> None:
        self.lock = Lock()
        """Lets only one request at a time read the metrics from the store and pass them through `adjust`.

        Otherwise an older reading could be processed after a newer one and look like a decrease.
        """
        self._series: dict[tuple[str, tuple[tuple[str, str], ...]], tuple[float, float]] = {}
        """For each counter, its last value in the store and its offset, which is the sum of its decreases so far."""

    def adjust(self, metrics: Iterable[Metric]) -> Iterator[Metric]:
        """Yield the metrics, with counters and histograms offset so that they never decrease."""
        for metric in metrics:
            if metric.type in _CUMULATIVE_TYPES:
                metric.samples = [
                    sample._replace(value=self._adjusted_value(sample.name, sample.labels, sample.value))
                    for sample in metric.samples
                ]
            yield metric

    def _adjusted_value(self, name: str, labels: dict[str, str], value: float) -> float:
        series = name, tuple(labels.items())
        last, offset = self._series.get(series, (value, 0.0))
        offset += max(0.0, last - value)
        self._series[series] = value, offset
        return value + offset
