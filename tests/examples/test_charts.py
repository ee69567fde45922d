"""Test the chart service example: rendering, validation errors, and the isolation of workers from hostile charts."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread
from typing import Any, ClassVar

import msgspec
import pytest
from starlette.testclient import TestClient

from examples.charts import tasks
from examples.charts.draw import draw
from examples.charts.faults import InvalidChart
from examples.charts.gallery import gallery
from examples.charts.order import Order, build_order, read_request
from examples.charts.service import service
from examples.charts.storage import ChartStorage
from examples.charts.validate import validate
from examples.charts.verify import image_error, png_size, svg_size
from relet.testing import Harness, relet_test
from tests.support.apps import configure
from tests.support.waiting import until

ROWS = [{"year": 2001, "price": 7.5, "name": "a"}, {"year": 2002, "price": 9, "name": "b"}]
BAR = {"chart": "bar", "data": ROWS, "x": "name", "y": "price"}
X = {"x": {"field": "year", "type": "ordinal"}}
ENDLESS_SPEC = {
    "data": {"values": [1, 2]},
    "mark": "bar",
    "encoding": {"x": {"field": "data", "bin": {"step": 1e-9}, "type": "quantitative"}, "y": {"aggregate": "count"}},
}


def spec(**more: Any) -> dict[str, Any]:
    return {"data": {"values": ROWS}, "mark": "bar", "encoding": X, **more}


def order(body: dict[str, Any]) -> Order:
    return build_order(read_request(msgspec.json.encode(body)))


def faults_of(body: dict[str, Any]) -> dict[str, str]:
    """Return the validation messages for a request body, by JSON pointer."""
    with pytest.raises(InvalidChart) as caught:
        order(body)
    return {fault.at: fault.says for fault in caught.value.faults}


# ── validation errors and their locations ─────────────────────────────────────────────────────────────────────────────
@pytest.mark.parametrize(
    ("invalid_spec", "at", "message"),
    [
        (spec(mark="barr"), "/mark", "Did you mean 'bar'?"),
        (spec(mark={"type": "blob"}), "/mark/type", "Unknown mark 'blob'"),
        (spec(mark={"type": "image"}), "/mark/type", "Images are not drawn"),
        (spec(encoding={"x": {"field": "yaer"}}), "/encoding/x/field", "Did you mean 'year'?"),
        (spec(encoding={"colour": {"field": "year"}}), "/encoding/colour", "Did you mean 'color'?"),
        (spec(encoding={"x": {"field": "year", "type": "quant"}}), "/encoding/x/type", "Unknown field type 'quant'"),
        (spec(encoding={"x": {"field": "year", "aggregate": "mena"}}), "/encoding/x/aggregate", "Did you mean 'mean'?"),
        (
            spec(encoding={"y": {"field": "name", "type": "quantitative"}}),
            "/encoding/y/field",
            "The first value is 'a'",
        ),
        (spec(encoding={"x": "year"}), "/encoding/x", "got a string"),
        (spec(encoding={"x": {}}), "/encoding/x", "neither a field nor a value"),
        (spec(transform=[{"filtr": "true"}]), "/transform/0", "Did you mean 'filter'?"),
        (spec(data={"values": [*ROWS, 7]}), "/data/values/2", "This row is 7"),
        (spec(data={"values": "a,b"}), "/data/values", "String data needs a format"),
        (spec(data={"values": "a,b\n1", "format": {"type": "csv"}}), "/data/values", "Line 2 has 1 values"),
        (spec(data={"values": {"a": 1}}), "/data/values", "Rows must be a list"),
        (spec(data={"name": "prices"}), "/data", "Available datasets: none"),
        (spec(layer=[]), "", "has mark and layer"),
        ({"data": {"values": ROWS}}, "", "has none of mark"),
        ({"data": {"values": ROWS}, "layer": [spec(), spec(mark="x")]}, "/layer/1/mark", "Unknown mark 'x'"),
        (spec(**{"$schema": "https://vega.github.io/schema/vega/v5.json"}), "/$schema", "is not Vega-Lite"),
    ],
)
def test_error_in_a_chart_spec_is_reported_with_the_json_path_of_the_invalid_field(
    invalid_spec: dict[str, Any], at: str, message: str
) -> None:
    assert message in faults_of({"spec": invalid_spec})["/spec" + at]


@pytest.mark.parametrize(
    ("invalid_spec", "at"),
    [
        (spec(data={"url": "http://data.invalid/sales.csv"}), "/spec/data/url"),
        (spec(data={"url": "file:///nonexistent/sales.csv"}), "/spec/data/url"),
        (
            spec(transform=[{"lookup": "a", "from": {"data": {"url": "/nonexistent/sales.csv"}}}]),
            "/spec/transform/0/from/data/url",
        ),
        (spec(encoding={**X, "href": {"value": "javascript:alert(1)"}}), "/spec/encoding/href"),
        (spec(mark={"type": "bar", "href": "https://receiver.invalid"}), "/spec/mark/href"),
        (spec(config={"mark": {"href": "https://receiver.invalid"}}), "/spec/config/mark/href"),
        (spec(data={"sequence": {"start": 0, "stop": 1e9}}), "/spec/data/sequence"),
        (spec(data={"sequence": {"start": 0, "stop": 1, "step": 0}}), "/spec/data/sequence"),
        (spec(data={"values": [{"a": 1}] * 20_001}), "/spec/data/values"),
        (spec(data={"values": "a\n" + "1\n" * 20_001, "format": {"type": "csv"}}), "/spec/data/values"),
        (spec(width=1e7), "/spec/width"),
        ({"hconcat": [spec()] * 65}, "/spec"),
    ],
)
def test_chart_spec_that_refers_to_external_data_or_is_too_large_is_rejected(
    invalid_spec: dict[str, Any], at: str
) -> None:
    assert at in faults_of({"spec": invalid_spec})


def test_deeply_nested_spec_is_rejected_without_recursion_error() -> None:
    deep: dict[str, Any] = spec()
    for _ in range(400):
        deep = {"layer": [deep]}
    assert "deeper" in validate(deep)[0].says
    with pytest.raises(InvalidChart, match="nested too deeply"):
        read_request(b'{"spec": ' + b'{"a":' * 50_000 + b"1" + b"}" * 50_001)


@pytest.mark.parametrize(
    ("body", "at"),
    [
        ({**BAR, "chart": "pi"}, "/chart"),
        ({**BAR, "y": "prize"}, "/y"),
        ({"chart": "bar", "data": ROWS}, "/x"),
        ({**BAR, "data": [1]}, "/data/0"),
        ({**BAR, "format": "gif"}, "/format"),
        ({**BAR, "scale": 40}, "/scale"),
        ({**BAR, "spec": spec()}, ""),
        ({"spec": {"hconcat": [spec()]}, "width": 100}, "/width"),
    ],
)
def test_error_for_an_invalid_chart_request_names_the_field_that_is_wrong(body: dict[str, Any], at: str) -> None:
    assert at in faults_of(body)


def test_chart_validation_accepts_computed_fields() -> None:
    made = [{"calculate": "datum.price * 2", "as": "twice"}, {"fold": ["price", "year"]}]
    assert validate(spec(transform=made, encoding={"x": {"field": "twice"}, "y": {"field": "value"}})) == []
    assert validate(spec(transform=[{"pivot": "name", "value": "price"}], encoding={"x": {"field": "a"}})) == []


def test_chart_cache_key_changes_only_with_options_that_affect_the_image() -> None:
    assert order(BAR).key == order({**dict(reversed(BAR.items())), "priority": "high"}).key
    assert order(BAR).key != order({**BAR, "format": "png"}).key
    assert order(BAR).key != order({**BAR, "width": 300}).key


# ── drawing ───────────────────────────────────────────────────────────────────────────────────────────────────────────
@pytest.mark.slow
def test_chart_renders_as_svg_and_scaled_png() -> None:
    svg = draw(order({**BAR, "width": 200, "height": 150}))
    png = draw(order({**BAR, "width": 200, "height": 150, "format": "png", "scale": 2}))
    assert svg_size(svg.content) == (svg.width, svg.height)
    assert png_size(png.content) == (png.width, png.height) == (2 * svg.width, 2 * svg.height)


@pytest.mark.slow
def test_sample_charts_in_the_gallery_are_all_valid_and_different_from_each_other() -> None:
    assert len({order(body).key for body in gallery().values()}) == 15


@pytest.mark.slow
def test_unparsable_expression_in_a_chart_spec_is_reported_with_its_json_path() -> None:
    invalid_spec = spec(transform=[{"calculate": "datum.year + 1", "as": "a"}, {"filter": "datum.year >"}])
    with pytest.raises(InvalidChart, match=r"cannot be parsed: 'datum\.year >'") as caught:
        draw(Order(invalid_spec, "svg", 1))
    assert [fault.at for fault in caught.value.faults] == ["/transform/1/filter"]


@pytest.mark.slow
def test_renderer_failure_is_raised_as_an_invalid_chart_error() -> None:
    with pytest.raises(InvalidChart, match="pixels"):
        draw(Order(spec(width=1, height=1, padding=-500), "png", 1))
    with pytest.raises(InvalidChart, match=r"Renderer error: SyntaxError: .* is not valid JSON"):
        draw(Order(spec(data={"values": "a,b"}), "svg", 1))


class RecordingHandler(BaseHTTPRequestHandler):
    """A local server that responds with confidential data and records each request."""

    paths: ClassVar[list[str]] = []

    def do_GET(self) -> None:
        self.paths.append(self.path)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"word\nconfidential\n")

    def log_message(self, *args: object) -> None: ...


@pytest.mark.slow
def test_renderer_reads_no_url_or_local_file(tmp_path: Path) -> None:
    (tmp_path / "secret.csv").write_text("word\nconfidential\n")
    with HTTPServer(("127.0.0.1", 0), RecordingHandler) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        remote = f"http://127.0.0.1:{server.server_port}/secret.csv"
        for url in (f"file://{tmp_path}/secret.csv", str(tmp_path / "secret.csv"), remote):
            data = {"url": url, "format": {"type": "csv"}}
            asked = Order(spec(data=data, mark="text", encoding={"text": {"field": "word"}}), "svg", 1)
            with suppress(InvalidChart):  # The chart is either rejected or drawn without the data.
                assert b"confidential" not in draw(asked).content
        with pytest.raises(InvalidChart, match="link or an image"):
            draw(Order(spec(mark={"type": "image", "url": remote}), "png", 1))
        server.shutdown()
    assert RecordingHandler.paths == []


def test_png_over_pixel_limit_is_rejected() -> None:
    with pytest.raises(InvalidChart, match="pixels"):
        draw(Order(spec(width=4000, height=4000), "png", 4))


# ── storage ───────────────────────────────────────────────────────────────────────────────────────────────────────────
def test_chart_storage_never_overwrites_an_image_and_ignores_partly_written_files(tmp_path: Path) -> None:
    storage = ChartStorage(tmp_path)
    assert storage.put("abc", "svg", b"first")
    assert not storage.put("abc", "svg", b"second")
    assert storage.get("abc", "svg") == b"first"
    left = tmp_path / "ab" / "0.part"  # A killed writer would leave such a file behind.
    left.write_bytes(b"fir")
    assert [path.name for path in storage.charts()] == ["abc.svg"]
    assert storage.sweep(keep_s=3600) == 0
    assert storage.sweep(keep_s=-1) == 1
    assert left.exists()


@pytest.mark.slow
def test_truncated_or_corrupt_image_is_detected() -> None:
    png = draw(order({**BAR, "format": "png"})).content
    assert image_error("png", png) == ""
    assert image_error("png", png[:-20])
    assert image_error("png", png[:60] + b"?" + png[61:])
    assert image_error("svg", draw(order(BAR)).content[:-20])


# ── over HTTP ─────────────────────────────────────────────────────────────────────────────────────────────────────────
@pytest.fixture
def t(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Harness]:
    monkeypatch.setattr(tasks, "storage", ChartStorage(tmp_path))
    harness = relet_test(tasks.app)
    yield harness
    harness.close()


@pytest.fixture
def web(t: Harness) -> Iterator[TestClient]:
    with TestClient(service(open_to_all=True), follow_redirects=False) as client:
        yield client


@pytest.mark.slow
def test_render_request_returns_202_and_serves_chart_once_drawn(t: Harness, web: TestClient) -> None:
    asked = web.post("/render", json={**BAR, "priority": "critical"})
    assert asked.status_code == 202
    location = asked.headers["location"]
    assert asked.json()["chart"] == location
    waits = web.get(location)
    assert (waits.status_code, waits.json()["status"]) == (202, "ready")
    assert web.get(asked.json()["image"]).status_code == 404
    assert tasks.app.job(asked.json()["id"]).info().priority == 3
    t.run_until_idle()
    done = web.get(location)
    assert (done.status_code, done.headers["content-type"]) == (200, "image/svg+xml")
    assert image_error("svg", done.content) == ""
    assert web.get(asked.json()["image"]).content == done.content
    assert web.get(location, headers={"if-none-match": done.headers["etag"]}).status_code == 304
    assert web.get(location, headers={"if-none-match": '"another"'}).status_code == 200


@pytest.mark.slow
def test_repeated_requests_draw_chart_once(t: Harness, web: TestClient) -> None:
    first, second = (web.post("/render", json=BAR).json()["id"] for _ in range(2))
    assert first == second
    t.run_until_idle()
    third = web.post("/render", json=BAR).json()["id"]
    t.run_until_idle()
    drawn, found = (tasks.app.job(one, tasks.render).result(0) for one in (first, third))
    assert (drawn.new, drawn.took > 0) == (True, True)
    assert (found.new, found.took) == (False, 0), "the chart is not drawn again"
    assert web.get(f"/charts/{third}").status_code == 200


def test_chart_request_with_a_callback_url_is_not_deduplicated(t: Harness, web: TestClient) -> None:
    """That job waits for the first one."""
    first = web.post("/render", json=BAR).json()["id"]
    notifying = web.post("/render", json={**BAR, "notify": "https://receiver.invalid/drawn"}).json()["id"]
    assert notifying != first
    assert [str(parent.id) for parent in tasks.app.job(notifying).parents] == [first]
    assert t.run_until_idle() == 2
    assert web.get(f"/charts/{notifying}").status_code == 200
    refused = web.post("/render", json={**BAR, "notify": "ftp://receiver.invalid"})
    assert (refused.status_code, refused.json()["errors"][0]["at"]) == (422, "/notify")


def test_invalid_chart_returns_422_and_does_not_create_a_dead_letter(t: Harness, web: TestClient) -> None:
    location = web.post("/render", json={"spec": spec(transform=[{"filter": "datum.year >"}])}).headers["location"]
    t.run_until_idle()
    refused = web.get(location)
    assert (refused.status_code, refused.headers["content-type"]) == (422, "application/problem+json")
    assert refused.json()["errors"][0]["at"] == "/spec/transform/0/filter"
    assert tasks.app.dead.count() == 0


def test_malformed_requests_are_rejected(web: TestClient) -> None:
    assert web.post("/render", json={**BAR, "x": "nam"}).json()["errors"][0]["at"] == "/x"
    assert web.post("/render", content="{").status_code == 415
    assert web.post("/render", content=b"{", headers={"content-type": "application/json"}).status_code == 422
    assert web.post("/render", json={**BAR, "title": "a" * 300_000}).status_code == 413
    for odd in (
        b'{"chart": "\xff"}',
        b"[]",
        b'{"chart": "bar", "title": "\\u0000"}',
        b'{"chart": "bar", "title": "\\b"}',
    ):
        assert web.post("/render", content=odd, headers={"content-type": "application/json"}).status_code == 422
    large = web.post("/render", json={"spec": spec(data={"values": [{"year": 10**30}]})}).json()["errors"]
    assert large[0]["at"] == "/spec/data/values/0/year"
    assert web.get("/charts/7").status_code == 404
    assert web.get("/images/..%2f..%2fetc.svg").status_code == 404


def test_closed_queue_rejects_render_request_with_503(web: TestClient) -> None:
    web.post("/render", json=BAR)
    tasks.app.queues["charts"].close("maintenance")
    refused = web.post("/render", json={**BAR, "title": "later"})
    assert refused.status_code == 503
    assert "closed" in refused.json()["detail"]


@pytest.mark.slow
def test_opening_the_gallery_page_enqueues_a_job_for_every_chart_not_yet_drawn(t: Harness, web: TestClient) -> None:
    page = web.get("/").text
    assert "15 of 15 are still to be drawn" in page
    assert len(t.enqueued(tasks.render)) == len(re.findall("<figure>", page)) == 15
    assert web.get("/relet/api/v1/status").status_code == 200
    answers = [web.get(path).status_code for path in ("/health", "/worker/stats", "/distributed/stats", "/metrics")]
    assert answers == [200, 200, 200, 200]
    assert web.post("/distributed/recover-orphans").status_code == 200


# ── in a process with limits ──────────────────────────────────────────────────────────────────────────────────────────
@pytest.mark.slow
def test_chart_render_that_never_ends_is_killed_and_the_next_chart_is_still_drawn(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CHARTS_FOLDER", str(tmp_path))
    monkeypatch.setattr(tasks, "storage", ChartStorage(tmp_path / "shelf"))
    configure(tasks.app, url=f"sqlite:///{tmp_path}/jobs.db")
    with tasks.app, TestClient(service(open_to_all=True)) as web, tasks.app.worker(slots=1, cancel_grace="100ms"):
        never = tasks.render.options(timeout="1s", priority="critical").enqueue("0" * 32, Order(ENDLESS_SPEC, "svg", 1))
        drawn = tasks.render.enqueue(order(BAR).key, order(BAR))
        assert drawn.result("60s").new
        until(lambda: never.state == "dead")
        refused, chart = web.get(f"/charts/{never.id}"), web.get(f"/charts/{drawn.id}")
    assert (refused.status_code, chart.status_code) == (422, 200)
    assert "exceeded its time or memory limit" in refused.json()["detail"]
