import pytest

from tests.contrib.celery_adapter.deployment import deployed


@pytest.fixture
def shop(tmp_path, shared_url):
    """The application on each engine, without a worker."""
    with deployed(tmp_path, shared_url) as deployment:
        yield deployment
