"""Check that the OpenAPI document covers every operation, and that the API conforms to it for generated input."""

import json
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from starlette.applications import Starlette
from starlette.routing import Mount
from starlette.testclient import TestClient

from relet.operations.registry import OPERATIONS
from relet.operations.tokens import make_token
from relet.web.openapi import describe
from relet.web.remote.operations import TURNS
from relet.web.site import _encoded_description, make_site
from relet.web.visitor import Role
from tests.web.conftest import make_app

PARTS = 4
PLAIN = settings(deadline=None, phases=[Phase.explicit, Phase.generate], suppress_health_check=list(HealthCheck))


@pytest.fixture(scope="module")
def described() -> tuple[Any, list[Any]]:
    """Return the Schemathesis schema that sends requests, and the checks to apply to the responses.

    Schemathesis takes seconds to import, so only the process that runs these tests imports it.
    """
    import schemathesis
    from schemathesis.checks import not_a_server_error
    from schemathesis.specs.openapi import checks

    conformance = (checks.status_code_conformance, checks.content_type_conformance, checks.response_schema_conformance)
    return schemathesis.openapi.from_dict(describe(OPERATIONS)), [not_a_server_error, *conformance]


def test_every_endpoint_is_in_openapi_document_with_description():
    document = describe(OPERATIONS)
    found = {(path, method) for path, methods in document["paths"].items() for method in methods}
    assert found == {(operation.path, operation.method.lower()) for operation in OPERATIONS}
    for operation in OPERATIONS:
        assert operation.description, f"{operation.name} has no docstring"


@pytest.mark.slow
def test_served_document_is_built_once_and_names_the_path_of_each_mount(tmp_path: Path):
    with make_app(f"sqlite:///{tmp_path}/jobs.db") as app:
        site = app.dashboard()
        client = TestClient(Starlette(routes=[Mount("/a", site), Mount("/b", site)]))
        assert client.get("/a/api/v1/openapi.json").json() == json.loads(
            json.dumps(describe((*OPERATIONS, *TURNS), "/a"))
        )

        assert client.get("/b/api/v1/openapi.json").json()["servers"] == [{"url": "/b/api/v1"}]
        assert _encoded_description.cache_info().misses == 1


def test_openapi_objects_without_declared_properties_allow_additional_properties():
    objects: list[dict[str, Any]] = []
    json.loads(json.dumps(describe(OPERATIONS)), object_hook=lambda node: objects.append(node) or node)
    free_form = [node for node in objects if node.get("type") == "object" and "properties" not in node]
    assert free_form
    assert [node for node in free_form if not node.get("additionalProperties")] == []


@pytest.mark.slow
@pytest.mark.parametrize("part", range(PARTS))
def test_api_conforms_to_openapi_document(tmp_path: Path, described: tuple[Any, list[Any]], part: int):
    """Send each request both without and with a token, because generating a request takes far longer than
    handling it.
    """
    schema, checks = described
    with make_app(f"sqlite:///{tmp_path}/jobs.db") as app:
        with app._shared_store.use() as store:
            made = make_token(store, "prober", Role.ADMIN, "test")
        schema.app = make_site(app).asgi
        for result in list(schema.get_all_operations())[part::PARTS]:
            operation = result.ok()
            operation.app = schema.app

            @settings(PLAIN, max_examples=4)
            @given(case=operation.as_strategy())
            def probe(case: Any) -> None:
                for headers in ({}, {"authorization": f"Bearer {made.text}"}):
                    case.call_and_validate(checks=checks, headers=headers, timeout=100)

            probe()
        assert app.audit(), "requests reached this store, and were let in"
