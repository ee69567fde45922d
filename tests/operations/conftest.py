"""Import the fixtures of the web and flow tests. Generous time limits keep results stable on a busy machine."""

from tests.support.time_limits import generous_time_limits
from tests.work.flows.conftest import bed, flows_postgres, t

__all__ = ["bed", "flows_postgres", "generous_time_limits", "t"]
