"""Check the unfinished flows in a worker of `relet up`, which has exactly the code and the settings that would run them."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from relet.errors import ReletError
from relet.logs import get_logger
from relet.runtime.threads import Thread
from relet.work.supervised.protocol import FLOW_CHECK_VARIABLE, FlowCheckMode

if TYPE_CHECKING:
    from relet.app import App
    from relet.cli.output import Output
    from relet.work.supervised.worker import SupervisedWorker


def may_start(app: App, supervision: SupervisedWorker, out: Output) -> bool:
    """Run the check if the supervisor has asked for it. Return False if it stops a reload. Raises StoreError."""
    mode = os.environ.pop(FLOW_CHECK_VARIABLE, None)
    if mode is None or not any(task._spec.flow for task in app.tasks.values()):
        return True
    from relet.cli.admin.flows_check import report_flows, report_mistakes

    if mode == FlowCheckMode.REPORT:
        Thread(target=_log_problems, args=(app,), name="relet-flow-check", daemon=True).start()
        return True
    supervision.is_checking_flows = True
    supervision.is_checking_flows = report_flows(app, "", report_mistakes(app, "", out), out).stop_deploy
    out.flush()
    return not supervision.is_checking_flows


def _log_problems(app: App) -> None:
    from relet.cli.admin.flows_check import problem_lines

    try:
        lines = problem_lines(app)
    except ReletError as error:
        get_logger().warning("The unfinished flows were not checked: %s", error)
        return
    if lines:
        get_logger().warning("This code does not fit all unfinished flows, and runs them anyway.\n%s", "\n".join(lines))
