"""The rules of the source check: the calls that each rule looks at, and what its finding says."""

from __future__ import annotations

import re
from enum import Enum
from functools import lru_cache
from typing import NamedTuple

_MODEL = r"django\.db\.models\.base\.Model"
_QUERY = r"(objects|all\(\)|filter\(\)|exclude\(\)|using\(\))"
_CACHE = r"(django\.utils\.connection\.ConnectionProxy|redis\.[\w.]+)\(\)"
_OUTSIDE = "runs outside a step, so"
_REPEATS = "it is repeated each time the flow resumes"
_ONCE_MORE = "which unfinished flows will run once more."
_CHANGES = "gives another value when the flow resumes, and"


class Rule(Enum):
    """A kind of mistake, with its message and the patterns of the calls that it concerns.

    A pattern matches the dotted name of what is called. In that name, `()` stands for the result of a call, `task` for
    any task and `app` for any app. The application's own class has the name of its first base class from a library.
    """

    BLOCKING_CALL = (
        f"blocks, so an async flow cannot save it, and {_REPEATS}. Await its async version, flow.step or flow.start.",
        r"task(\.options\(\))*|(task(\.(options|call)\(\))*|app)\.(a?enqueue\w*|delay|apply_async)|app\.a?emit",
    )
    EFFECT = (
        f"{_OUTSIDE} {_REPEATS}. Move it into a step, {_ONCE_MORE}",
        r"task(\.options\(\))*\.run_now",
        rf"{_MODEL}\b.*\.a?(save|delete|create|bulk_create|bulk_update|update_or_create)",
        rf"{_MODEL}\b.*\.{_QUERY}\.a?update",
        r"django\.core\.mail\.(send_\w+|mail_\w+|.*\.send)",
        rf"{_CACHE}\.a?(set|add|delete|incr|decr|publish)",
        r"(requests|httpx|aiohttp|urllib3|http\.client)(\.\w+)*(\(\))?\.(post|put|patch|delete)",
        r"sqlalchemy\..*\.(commit|begin\(\)\.add)",
        r"celery\..*\.(delay|apply_async|send_task)",
        r"stripe\..*\.(create|modify|cancel)",
        r"smtplib\..*\.send\w+",
        r"subprocess\.(run|call|check_call|check_output|Popen)|(os|posix|nt)\.(system|remove|unlink|rename)",
        r"shutil\.(copy\w*|move|rmtree)|pathlib\..*\.(write_\w+|unlink)|_?io\.open\(\)\.write\w*",
    )
    DJANGO_CALL = (
        f"runs the Django task at once, so {_REPEATS}. Write flow.step(partial(task.call, …), name=…), {_ONCE_MORE}",
        r"django[._]tasks\.[\w.]*Task\(\)(\.using\(\))*\.a?call",
    )
    LAST_EFFECT = (f"{_OUTSIDE} it is repeated if the flow fails or crashes after it. Move it into a step.",)
    CHANGING_VALUE = (
        f"{_CHANGES} a key or a later step depends on it. Call it in a step. For the time, use flow.now().",
        r"time\.(time|monotonic|perf_counter)(_ns)?|datetime\.date(time)?\.(now|utcnow|today)",
        r"django\.utils\.(timezone\.(now|localdate|localtime)|crypto\.get_random_string)",
        r"uuid\.uuid[147]|random\.[a-z]\w+|secrets\.(token_\w+|randbelow)",
    )
    CHANGING_BRANCH = (f"{_CHANGES} it decides the flow's path. Call it in a step. For the time, use flow.now().",)
    DROPPED_CALL = (
        "only describes a job, and nothing runs it. Pass task.call(…) to flow.step, flow.run or flow.start.",
        r"task(\.options\(\))*\.(call|options)",
    )
    MISSING_AWAIT = ("is not awaited, so the flow goes on without it. Put await before it.",)
    TIMER = (
        "cannot limit a step or a wait, because its timer is not saved. Use the timeout of flow.wait_for or of the task.",
        r"asyncio\.(\w+\.)?(timeout|timeout_at|wait_for)",
    )
    SHARED_KEY = (
        "is shared by all steps. Send the step's ctx.idempotency_key, or str(flow.round_id) to keep a key that was sent.",
    )
    IMPOSSIBLE_EXCEPT = (
        "is never raised here. A failed step raises StepFailed, a failed child JobFailed, and a wait's timeout gives None.",
    )
    TIMEOUT_EXCEPT = ("is never raised here. A wait that runs out gives None, and a step that does raises StepFailed.",)
    MISSING_KEY = ("is reached twice without a key, so the flow fails the second time. Give each call its own key.",)
    SLEEP = (
        "occupies a worker, and starts over each time the flow resumes. Use flow.sleep.",
        r"time\.sleep|asyncio\.(tasks\.)?sleep",
    )
    CHANGED_VARIABLE = ("is changed by a step, but a replay skips that step. Let the step return its data.",)

    def __init__(self, message: str, *calls: str) -> None:
        self.message = message
        self.calls = calls

    @property
    def holds_flow(self) -> bool:
        """Whether this mistake means a wrong result. The others cost time, need a retry, or fail by themselves."""
        return self not in (Rule.LAST_EFFECT, Rule.IMPOSSIBLE_EXCEPT, Rule.MISSING_KEY, Rule.SLEEP)


FLOW_METHOD = re.compile(
    r"flow(?P<has_key>\.under\(\))*\.(?P<name>step|start|now|run|run_all|sleep|wait_for|first|each|again)"
)
MODEL_LOOKUP = re.compile(rf"{_MODEL}\.objects\.(?!.*values)(.*\.)?a?(get|first|last)")
"""The calls that return an instance of a Django model."""
OPTIONS_CALL = re.compile(r"task(\.options\(\))*\.options")
SQL_CALL = re.compile(r"(_?sqlite3|psycopg2?|asyncpg|pymysql|django\.db|sqlalchemy)\b.*\.execute(many)?")
CACHE_CALL = re.compile(rf"{_CACHE}\.a?(?P<method>get|set)")
HARMLESS_CALL = re.compile(r"flow\.(log|progress|under)|logging\..*|functools\.partial")
"""The calls that raise none of the application's errors."""


@lru_cache(1000)
def rule_for_call(name: str) -> Rule | None:
    """Return the rule that concerns a call with this dotted name."""
    return next((rule for rule in Rule if any(re.fullmatch(pattern, name) for pattern in rule.calls)), None)


class Site(NamedTuple):
    """A place in the application's source."""

    file: str
    line: int
    code: str
    """The code without its arguments, which may contain secrets."""
    caller: Site | None
    """If the place is in a helper, the call in the flow's own function that leads to it."""
    is_silenced: bool


class Finding(NamedTuple):
    site: Site
    rule: Rule
