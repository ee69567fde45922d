"""The page that shows the health of queues and workers, and the findings of `relet doctor`.

The page has no live updates, because running all checks is slow.
"""

from __future__ import annotations

from relet.operations.doctor.health import health_of
from relet.operations.health import findings
from relet.web.pages.page import Page, PageData, PageRequest
from relet.web.pages.problems import delayed_queues, load_problems, load_snapshot
from relet.web.pages.queues import slots_for

LEVELS = {"bad": "dead", "warning": "retrying", "note": "waiting", "ok": "succeeded"}
"""The levels of findings from worst to best, each with the job state whose colour it uses."""


def load_page(request: PageRequest) -> PageData:
    snapshot = request.cached(load_snapshot)
    queues = snapshot.queues
    all_findings = findings(request.call, snapshot) if request.may("health.doctor") else []
    setup_findings = [finding for finding in all_findings if not finding.problem]
    worst_first = [finding for level in LEVELS for finding in setup_findings if finding.level == level]
    health = health_of(request.call.store, request.call.app.settings.health_rules, cap=0)
    return {
        "health": health,
        "problems": load_problems(request) if request.may("status.show") or request.may("health.doctor") else None,
        "unserved": {queue.name for queue in queues if queue.ready and not slots_for(snapshot.workers, queue.name)},
        "paused": {queue.name for queue in queues if queue.state == "paused"},
        "delayed": delayed_queues(request),
        "uptime": request.read("health.uptime") if request.may("health.uptime") else None,
        "findings": worst_first,
        "level_colours": LEVELS,
    }


PAGES = (Page("health", "/health", "Health", "health.show", load_page, key="e", is_live=False),)
