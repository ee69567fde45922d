"""Test the job's id on the log records of Celery tasks, and `relet run --job`, with both kinds of worker."""

import pytest

from tests.contrib.celery_adapter.deployment import deployed

pytestmark = pytest.mark.slow

FAILING_TASK = """
import logging

class Keep(logging.Handler):
    def emit(self, line):
        record("logged", line.name, getattr(line, "relet_task", "-"), getattr(line, "relet_job_id", "-"))

for name in ("mail", "celery.app.trace"):
    logging.getLogger(name).addHandler(Keep("WARNING"))

@task(name="shop.mail")
def mail(to, password):
    logging.getLogger("mail").warning("sending")
    if not Path("fixed").exists():
        raise OSError("refused")
    return [to, len(password)]
"""


@pytest.mark.parametrize("has_loader", [False, True])
def test_failed_task_is_logged_with_its_job_and_can_be_called_again(tmp_path, shared_url, has_loader):
    with deployed(tmp_path, shared_url, has_loader=has_loader) as shop:
        shop.extend(FAILING_TASK)
        result = shop.celery.send_task("shop.mail", ["ann"], {"password": "open-sesame"})
        with shop.worker():
            job = shop.job(result, "dead")
        assert f"logged mail shop.mail {job.id}" in shop.events()
        if has_loader:
            assert f"logged celery.app.trace shop.mail {job.id}" in shop.events()

        (tmp_path / "fixed").touch()
        output = shop.command("run", "-A", "shop", "--job", result.id)
        assert '["ann", 11]' in output
        assert "open-sesame" not in output
        assert (job.state, shop.celery.AsyncResult(result.id).state) == ("dead", "FAILURE")
