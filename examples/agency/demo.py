"""The agency demo: run under `relet up`, send leads, kill a worker, then print and verify the results."""

from __future__ import annotations

import hmac
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256
from urllib.request import Request, urlopen
from uuid import UUID

import msgspec

from examples.agency import leads, records, tasks
from examples.agency.mailbox import Mailbox
from examples.agency.verify import verify
from examples.retry import is_met, with_retries

TIMEOUT_S = 120.0


def run_demo(lead_count: int, *, stay: bool) -> int:
    """Run the whole demo and return the exit status."""
    with tasks.open_app(), _supervised():
        demo = Demo(list(leads.sample_leads(lead_count)))
        demo.wait_for_startup()
        demo.send_leads()
        demo.kill_primary()
        demo.wait_until_idle()
        demo.send_reminders()
        passed = demo.check_results()
        demo.log(f"The sites: {tasks.HOME}   The dashboard: {tasks.HOME}/admin/workers")
        if stay:
            demo.log("Press Ctrl-C to stop.")
            with suppress(KeyboardInterrupt):
                signal.pause()
        else:
            demo.log('Stopping. To keep the servers running, use: make agency ARGS="--stay"')
    return 0 if passed else 1


@contextmanager
def _supervised() -> Generator[None]:
    """Run the programs in relet.toml with mocks enabled.

    On exit, the supervisor stops every process that it started.
    """
    # Treat SIGTERM like Ctrl-C, so that the `finally` block below stops the supervisor.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    command = [sys.executable, "-m", "relet", "up", "--dev", "--folder", str(tasks.FOLDER / "up")]
    with (tasks.FOLDER / "up.log").open("wb") as log, subprocess.Popen(command, stdout=log, stderr=log) as supervisor:
        try:
            yield
        finally:
            supervisor.terminate()


@dataclass
class Demo:
    """The steps of the demo, in the order in which they run."""

    leads: list[leads.Lead]
    started_at: float = field(default_factory=time.monotonic)
    printed: set[UUID] = field(default_factory=set[UUID])
    """The ids of the `make_site` jobs whose cost has already been printed."""
    unopened: list[str] = field(default_factory=list[str])
    """The sites whose owners have not opened their email."""

    def log(self, text: str) -> None:
        """Print one line, prefixed with the elapsed time."""
        print(f"{time.monotonic() - self.started_at:5.1f} s  {text}", flush=True)

    def wait(self, condition: Callable[[], bool], every: float = 0.01) -> None:
        """Poll until `condition()` is true, tolerating outages of the store and the web server. Raises TimeoutError."""
        deadline = time.monotonic() + TIMEOUT_S
        while not is_met(condition):
            if time.monotonic() > deadline:
                raise TimeoutError(f"The demo timed out after waiting {TIMEOUT_S:g} s. See {tasks.FOLDER}/up.log")
            time.sleep(every)

    def wait_for_startup(self) -> None:
        """Wait until both workers and the web server are running, then print the queue limits."""
        self.wait(lambda: len(tasks.app.workers.list()) == 2 and _fetch(tasks.HOME))
        self.log(f"`relet up --dev` started two workers, a web server and a mail server. Output: {tasks.FOLDER}")
        for queue in with_retries(tasks.app.queues.list):
            self.log(f"  queue {queue.name:8}  {queue.concurrency:2} at once, {queue.rate}")

    def send_leads(self) -> None:
        """Post all leads to the signed webhook twice.

        The second request reverses their order, because an identical body would be deduplicated as the same event.
        """
        for batch in (self.leads, self.leads[::-1]):
            body = msgspec.json.encode(batch)
            signature = hmac.new(tasks.SECRET.encode(), body, sha256).hexdigest()
            request = Request(f"{tasks.HOME}/hooks/clay", body, {"X-Clay-Signature": signature})
            self.wait(partial(_fetch, request))  # Retrying is safe, because a repeated event creates only one job.
        self.log(f"Sent {len(self.leads)} leads to the webhook, each of them twice")

    def kill_primary(self) -> None:
        """Kill the primary worker with SIGKILL while it is running a job."""
        worker = next(worker for worker in with_retries(tasks.app.workers.list) if worker.name.endswith("primary"))
        valid_leads = [lead for lead in self.leads if not leads.validation_error(lead)]

        def kill_if_busy() -> bool:
            os.kill(worker.pid, signal.SIGSTOP)  # Freeze the worker, so that it still holds its jobs when it is killed.
            held = [lease.task.rpartition(".")[2] for lease in tasks.app.leases.list() if lease.worker == worker.name]
            os.kill(worker.pid, signal.SIGKILL if held else signal.SIGCONT)
            if held:
                self.log(f"Killed the primary worker (kill -9) while it was running {', '.join(held)}")
            elif _is_idle():  # The workers have finished already, so give them jobs that change nothing.
                tasks.app.enqueue_many(tasks.judge.call(lead) for lead in valid_leads)
            return bool(held)

        self.wait(kill_if_busy)

    def wait_until_idle(self) -> None:
        """Wait until all jobs have finished, and print the cost of each site along the way."""

        def idle() -> bool:
            is_idle = _is_idle()
            self.print_costs()
            return is_idle

        self.wait(idle, every=0.5)

    def send_reminders(self) -> None:
        """Open the email of every second owner, then run the campaign that reminds the rest."""
        sites = sorted(with_retries(_mailed_sites))
        self.unopened = sites[1::2]
        for site in sites[::2]:
            self.wait(partial(_fetch, f"{tasks.HOME}/open/{site}.gif"))
        self.log(f"{len(sites[::2])} owners opened their email. The campaign reminds the other {len(self.unopened)}")
        with_retries(partial(tasks.campaign.options(unique="campaign").enqueue, days=0))
        self.wait_until_idle()

    def print_costs(self) -> None:
        """Print the cost of each newly generated site, followed by the running total."""
        made = [job.id for job in tasks.app.jobs.walk(task=tasks.make_site.name, state="succeeded")]
        new = [tasks.app.job(site, tasks.make_site) for site in made if site not in self.printed]
        for job in reversed(new):
            self.log(f"  Site generated: {job.result()} | {job.cost}")
            self.printed.add(job.id)
        if new:
            self.log(f"  Total: {len(made)} sites | {tasks.app.costs.total()}")

    def check_results(self) -> bool:
        """Verify the results, print each check, and return whether all of them passed."""
        mailbox = Mailbox(tasks.FOLDER / "mails")
        result = with_retries(lambda: verify(self.leads, mailbox, self.unopened))
        self.log(f"{result.dead} dead letters (expected for invalid addresses and unknown mailboxes)")
        if duplicates := mailbox.count_duplicates():
            self.log(f"{duplicates} emails were resent by a second run and deduplicated by their Message-ID")
        verdict = "FAIL" if result.problems else "PASS"
        self.log(f"{verdict}  Each of the {result.qualified} qualified leads has one site, and the others have none")
        self.log(f"{verdict}  Each of the {result.reachable} owners with a mailbox has one email and one delivery")
        self.log(f"{verdict}  Only the {len(self.unopened)} owners who did not open the email got a reminder, one each")
        for problem in result.problems:
            self.log(f"      {problem}")
        return not result.problems


def _is_idle() -> bool:
    return not any(count for state, count in tasks.app.jobs.counts().items() if not state.ended)


def _mailed_sites() -> list[str]:
    with tasks.app.transaction() as db:
        return records.sites_at_stage(db, "mailed")


def _fetch(request: str | Request) -> bool:
    """Send an HTTP request and return True. Raises OSError if the request fails."""
    with urlopen(request, timeout=30):
        return True
