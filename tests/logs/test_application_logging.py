"""Test a worker's log in applications that configure logging themselves."""

import subprocess
import sys

import pytest

from relet import App
from tests.contrib.programs import Folder

TASKS = """
from logging.config import dictConfig
from relet import App

app = App("sqlite:///jobs.db")

@app.task(name="pay", retry=1)
def pay():
    raise OSError("postgresql://shop:" + "open-sesame"[::-1] + "@db.example/shop")

CONFIG = {"version": 1, "handlers": {"own": {"class": "logging.StreamHandler"}}, "root": {"handlers": ["own"]}}
"""

MAIL_TO_ADMINS = """
import django.conf
django.conf.settings.configure(
    ADMINS=[("Ann", "ann@example.com")] if django.VERSION < (6,) else ["ann@example.com"],
    EMAIL_BACKEND="django.core.mail.backends.console.EmailBackend",
    SECRET_KEY="for the test",
)
django.setup()
CONFIG["handlers"]["own"] = {"class": "django.utils.log.AdminEmailHandler", "level": "ERROR"}
"""


def output_of_a_failed_job(folder, configuration, **variables):
    (folder / "tasks.py").write_text(f"{TASKS}{configuration}\ndictConfig(CONFIG)")
    with App(f"sqlite:///{folder}/jobs.db") as app:
        app.enqueue_by_name("pay", {})
    return Folder(folder, **variables).python("-m", "relet", "run", "--once", status=1)


@pytest.mark.slow
def test_worker_still_logs_after_the_application_configures_logging_with_dictconfig(tmp_path):
    output = output_of_a_failed_job(tmp_path, "")
    assert "pay started" in output
    assert "in pay" in output


@pytest.mark.slow
@pytest.mark.parametrize(("variables", "logs_starts"), [({}, False), ({"RELET_LOG_LEVEL": "info"}, True)])
def test_log_level_set_by_the_application_applies_unless_relet_log_level_is_set(tmp_path, variables, logs_starts):
    output = output_of_a_failed_job(tmp_path, 'CONFIG["loggers"] = {"relet": {"level": "ERROR"}}', **variables)
    assert "pay failed" in output
    assert ("pay started" in output) is logs_starts


@pytest.mark.slow
def test_django_mails_the_redacted_traceback_to_the_admins(tmp_path):
    output = output_of_a_failed_job(tmp_path, MAIL_TO_ADMINS)
    assert "To: ann@example.com" in output
    assert "Exception Type: OSError" in output
    assert "in pay" in output
    assert "emases-nepo" not in output


SLOW_HANDLER = """
import logging, threading
from relet.logs import events
from relet.runtime.clock import SystemClock

class SlowFilter(logging.Filter):
    def filter(self, record):
        threading.main_thread().join()
        threading.Event().wait(0.2)
        print("handled", record.relet["event"])

events.HANDLER_WAIT_SECONDS = 0
logging.getLogger("relet").addFilter(SlowFilter())
events.EventLogger(SystemClock())("job.dead", task="pay", job="1")
"""


def test_slow_logging_filter_finishes_before_the_process_exits():
    output = subprocess.check_output([sys.executable, "-c", SLOW_HANDLER], text=True, timeout=60)

    assert output == "handled job.dead\n"
