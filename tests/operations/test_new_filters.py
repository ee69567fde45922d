"""A new job filter must not select other jobs than the user has asked for."""

from argparse import Namespace
from uuid import uuid4

import pytest

from relet.cli.admin.selection import job_filter_values
from relet.errors import UsageError
from relet.operations.bulk import require_selection
from relet.operations.matching import JobQuery
from relet.operations.selection import ManyJobs


def test_command_passes_on_a_filter_of_zero():
    assert job_filter_values(Namespace(queue="mail", slower=0, failed=False)) == {"queue": "mail", "slower": 0}


def test_zero_alone_does_not_select_every_job():
    with pytest.raises(UsageError, match="Nothing was selected"):
        require_selection(ManyJobs(slower=0), JobQuery)


def test_ids_may_come_with_a_filter_of_zero():
    require_selection(ManyJobs(ids=[uuid4()], slower=0), JobQuery)


def test_action_cannot_have_a_field_named_like_a_filter():
    with pytest.raises(TypeError, match=r"MoveJobs\.queue has the name of a filter"):

        class MoveJobs(ManyJobs):
            queue: str | None = None
