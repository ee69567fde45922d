"""A new field of `Options` fails these tests until it is decided what copies and merges do with it."""

import re

from relet.job.job import NewJob, Options
from relet.job.state import State
from relet.job.unique_conflict import KeyHolder, merge_call
from relet.operations.job_copy import NOT_COPIED
from tests.store.helpers import IDS

FIELDS = Options.__struct_fields__

COPIED = {
    *("timeout_us", "expires_us", "deadline_us", "max_attempts", "max_crashes", "at_most_once"),
    *("unique", "rerun", "gates", "fair", "customer", "enqueued_for", "order", "order_continues"),
    *("tags", "headers", "trace", "notify", "handlers", "searchable", "input", "input_name", "fingerprint"),
    *("external_id", "external_timeout_us", "related_ids", "reports_end"),
}
"""The fields that describe the call, and which a copy of the job therefore keeps."""

ON_MERGE = {
    "from the stored job": {
        *("batch", "fire", "trace", "order", "order_continues", "sort_id", "events_since_at"),
        *("lifted_us", "false_starts", "ended_starts", "memory_postponements", "started_over_after"),
        *("retry_state", "origin", "used_key"),
    },
    "from the new call": {
        *("timeout_us", "max_attempts", "max_crashes", "at_most_once", "original_expires_us", "original_deadline_us"),
        *("unique", "rerun", "gates", "fair", "customer", "admitted", "tags", "headers", "notify", "searchable"),
        *("enqueued_for", "input", "input_name", "fingerprint", "code_wait", "outbox_at"),
        *("external_id", "external_timeout_us", "related_ids", "reports_end"),
        *(
            "flow",
            "flow_tags",
            "flow_versions",
            "may_undo",
            "lost_answer",
            "discarded",
            "copied_by",
            "replaces_cut_run",
        ),
        *("alone", "shared_timeout", "chunk_size", "memory_needed_bytes", "handlers", "handles"),
    },
    "computed": {"expires_us", "deadline_us", "backdated_us", "merged_reruns", "merged_at"},
}
"""Where each field comes from when a call with the same unique key gives a stored job new arguments."""


def test_each_field_is_either_copied_or_reset():
    assert set(FIELDS) - NOT_COPIED.keys() == COPIED, (
        "A copy of a job keeps the new field. If it describes the call, add it to COPIED and to the docstring of "
        "Options. If it is state, add it to NOT_COPIED in operations/job_copy.py."
    )


def test_docstring_lists_the_fields_that_describe_the_call():
    assert set(re.findall(r"`(\w+)`", Options.__doc__)) & set(FIELDS) == COPIED


def test_each_field_has_a_rule_for_merges():
    # A distinct number in each field shows where the merged value has come from.
    stored = Options(*range(1000, 1000 + len(FIELDS)))
    new = Options(*range(2000, 2000 + len(FIELDS)))
    holder = KeyHolder(
        IDS.job(), "key", State.READY, 0, 0, 0, None, None, 0, 50, stored, None, '{"n":1}', False, False, False
    )

    _, merged = merge_call(NewJob(IDS.job(), "t", args='{"n":2}', options=new, rerun=True), holder)

    found = {source: set() for source in ON_MERGE}
    for name in FIELDS:
        sources = {getattr(stored, name): "from the stored job", getattr(new, name): "from the new call"}
        found[sources.get(getattr(merged, name), "computed")].add(name)
    assert found == ON_MERGE, (
        "A merge takes a new field from the new call. If the job must keep its own value, add the field to merge_call "
        "in job/unique_conflict.py. Then list it in ON_MERGE."
    )
