"""Test the web app examples from the documentation, each under its real server."""

from __future__ import annotations

import asyncio
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from relet import App
from relet.errors import ReletWarning
from relet.testing import relet_test
from tests.contrib.programs import TIMEOUT_S, Folder
from tests.docs.pages import ROOT, blocks_of

GUIDE = ROOT / "docs/how-to/web-apps.md"
FLASK = """
from flask import Flask, abort, request
from shop import Order, charge, engine
from sqlalchemy.orm import Session

api = Flask(__name__)


@api.post("/orders")
def order():
    with Session(engine) as db, db.begin():
        db.add(made := Order(cents=int(request.args["cents"])))
        db.flush()
        job = charge.options(tx=db).enqueue(made.id)
        if made.cents <= 0:
            abort(400)
    return {"job": job.id}
"""
STARLETTE = """
from shop import ASession, Order, app, charge
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.responses import JSONResponse
from starlette.routing import Mount, Route


async def order(request):
    async with ASession.begin() as db:
        db.add(made := Order(cents=int(request.query_params["cents"])))
        await db.flush()
        job = await charge.options(tx=db).aenqueue(made.id)
        if made.cents <= 0:
            raise HTTPException(400)
    return JSONResponse({"job": str(job.id)})


api = Starlette(routes=[Route("/orders", order, methods=["POST"]), DASHBOARD])
"""
LITESTAR = """
from litestar import Litestar, asgi, post
from litestar.exceptions import ClientException
from shop import ASession, Order, app, charge


@post("/orders")
async def order(cents: int) -> dict[str, str]:
    async with ASession.begin() as db:
        db.add(made := Order(cents=cents))
        await db.flush()
        job = await charge.options(tx=db).aenqueue(made.id)
        if cents <= 0:
            raise ClientException
    return {"job": str(job.id)}


api = Litestar([order, DASHBOARD])
"""


def write_applications(folder: Path) -> None:
    """Write the guide's files, and an application for each framework that the guide only describes."""
    for block in blocks_of(GUIDE):
        if block.file:
            (folder / block.file).write_text(block.text)
    routes = dict(re.findall(r"(?m)^\| (\w+) \| `(.+)` \|$", GUIDE.read_text("utf-8")))
    (folder / "with_flask.py").write_text(FLASK)
    (folder / "with_starlette.py").write_text(STARLETTE.replace("DASHBOARD", routes["Starlette"]))
    (folder / "with_litestar.py").write_text(LITESTAR.replace("DASHBOARD", routes["Litestar"]))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("framework", "shared_url"),
    [
        ("fastapi", "sqlite"),
        ("fastapi", "postgres"),
        ("starlette", "postgres"),
        ("litestar", "sqlite"),
        ("flask", "postgres"),
    ],
    indirect=["shared_url"],
)
def test_documented_web_app_enqueues_a_job_only_if_its_database_transaction_commits(
    framework: str, shared_url: str, tmp_path: Path
) -> None:
    write_applications(tmp_path)
    folder = Folder(tmp_path, DATABASE_URL=shared_url)
    folder.python("shop.py")
    server = (
        ("flask", "--app", "with_flask:api", "run") if framework == "flask" else ("uvicorn", f"with_{framework}:api")
    )
    with App(shared_url) as app, folder.serving("-m", *server, "--port", "PORT") as client:

        def order(cents: int) -> str:
            assert client.post("/orders?cents=0").status_code == 400
            job = client.post(f"/orders?cents={cents}").json()["job"]
            assert app.job(job).state == "ready"  # The job is visible as soon as the response arrives.
            return job

        with ThreadPoolExecutor(2) as clients:
            jobs = [*clients.map(order, range(1, 11))]
        with app.transaction() as db:
            orders = [row[0] for row in db.execute("select id from orders")]
        assert len(orders) == 10
        assert sorted(job.args["order_id"] for job in app.jobs.list()) == sorted(orders)
        if framework == "flask":
            return
        login = client.get("/internal/jobs/")
        assert login.url.path == "/internal/jobs/sign-in"
        client.post(login.url, data={"token": app.tokens.add("me").token}).raise_for_status()
        assert "shop.charge" in client.get(f"/internal/jobs/admin/workers/jobs/{jobs[0]}").text
        if framework == "fastapi":
            with folder.running("-m", "relet", "worker", "-A", "shop"):
                assert app.job(jobs[0]).result(TIMEOUT_S).startswith("receipt")
            assert "succeeded" in client.get(f"/internal/jobs/api/v1/jobs/{jobs[0]}/events").text


@pytest.mark.filterwarnings("error::relet.errors.ReletWarning")
def test_reading_a_job_with_a_blocking_call_from_async_code_warns_once() -> None:
    app = App("sqlite:///:memory:")

    @app.task(retry=1)
    def invert(n: int) -> float:
        return 1 / n

    async def read() -> None:
        assert (await good.ainfo()).result == 0.5
        assert [job.id for job in await app.jobs.alist(state="succeeded")] == [good.id]
        assert [job.id for job in await app.dead.alist(task=invert)] == [bad.id]
        with pytest.warns(ReletWarning, match=r"await job\.ainfo") as warned:
            assert good.state == good.info().state
        assert [one.filename for one in warned] == [__file__]

    with app, relet_test(app) as t:
        good, bad = invert.enqueue(2), invert.enqueue(0)
        t.run_until_idle()
        asyncio.run(read())
