"""Check what Relet assumes about the internals of dateutil."""

from datetime import UTC

from dateutil import tz

from relet.introspection.dateutil import dateutil_zone_name


def test_zone_has_its_name():
    assert dateutil_zone_name(tz.gettz("Europe/Berlin")) == "Europe/Berlin"
    assert dateutil_zone_name(UTC) is None
