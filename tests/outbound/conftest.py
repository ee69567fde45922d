from tests.support.http_proxy import no_dns, tinyproxy  # noqa: F401  fixtures
