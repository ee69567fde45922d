"""Fuzz the dashboard's query bar, which accepts any text."""

import pytest
from starlette.testclient import TestClient

from relet import App
from relet.web.pages.query_bar import PageQuery, hints
from relet.web.site import make_site
from tests.fuzz.mutations import mutations

QUERIES = (
    "queue:email state:dead timed out",
    'task:"mail send" args.user.id:42 "queue:not a field"',
    'args.name:"say ""hi""" tag:"" colour:red https://example.com',
    "since:2h until:2030-12-31T18:00 slower:5s resolved:no cause:ab,cd status: failed",
)


@pytest.mark.slow
def test_search_query_is_unchanged_after_being_formatted_and_parsed() -> None:
    for line in mutations(QUERIES, 1_000):
        query = PageQuery.parse(line)
        assert PageQuery.parse(str(query)) == query, line


def test_suggested_correction_of_a_search_query_always_differs_from_the_query() -> None:
    for line in mutations(QUERIES, 300):
        for _message, corrected in hints(line, {"queue": ["email"], "task": ["mail.send"]}):
            assert corrected != line


@pytest.mark.slow
def test_no_query_causes_an_internal_error(shared_url: str) -> None:
    terms = [term for query in QUERIES for term in query.split()]
    with App(shared_url) as app, TestClient(make_site(app, open_to_all=True).asgi) as site:
        for line in mutations(terms, 40):
            answer = site.get("/admin/workers/jobs", params={"q": line.encode(errors="replace").decode()})
            assert answer.status_code in (200, 400), line
