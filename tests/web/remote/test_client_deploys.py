"""Run old and new Node and Go workers against a real `relet web`, as during a rolling deploy."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.pages import ROOT
from tests.support.programs import require_program
from tests.support.waiting import until
from tests.web.remote.test_clients import TIMEOUT_S, Deployment

pytestmark = pytest.mark.system

TASKS = """
from typing import NotRequired, TypedDict
from relet import App

app = App()

class Line(TypedDict):
    sku: str
    gift: NotRequired[bool]

@app.task(name="pay", executor="remote", queue="text")
def pay(lines: list[Line], dry_run: bool = False, size: tuple[int, int, int] = (0, 0, 0)) -> str: ...
"""

# Each program takes its role from the variable ROLE. In Go, the role "plain" uses only the first interface.
NODE_PROGRAM = """
import { enqueue, work } from "./relet.mjs";
const { ROLE, KEY } = process.env;
const run = () => ROLE;
const pay = { old: { params: ["lines.sku"], run }, new: { params: ["lines", "dry_run"], run } }[ROLE];
if (pay) await work(ROLE, { pay });
else console.log((await enqueue("pay", { lines: [] }, { idempotencyKey: KEY })).id);
"""

GO_PROGRAM = """
package main

import (
	"context"
	"fmt"
	"log"
	"os"
)

type oldArgs struct {
	Lines []struct{ SKU string }
	Size  [2]int
}

type newArgs struct {
	Lines  []map[string]any
	DryRun bool `json:"dry_run"`
	Size   [3]int
}

func run[Args any](context.Context, Args, Job) (string, error) { return os.Getenv("ROLE"), nil }

func main() {
	ctx, client := context.Background(), Client{}
	switch os.Getenv("ROLE") {
	case "plain":
		pay := func(context.Context, Job) (any, error) { return "plain", nil }
		worker := map[string]any{"worker": "plain", "tasks": []string{"pay"}}
		log.Fatal(Work(ctx, os.Getenv("RELET_SERVER"), os.Getenv("RELET_TOKEN"), worker, pay))
	case "old":
		log.Fatal(client.Work(ctx, map[string]TaskFunc{"pay": Typed(run[oldArgs])}, WorkerOptions{}))
	case "new":
		log.Fatal(client.Work(ctx, map[string]TaskFunc{"pay": Typed(run[newArgs])}, WorkerOptions{}))
	}
	job, err := client.Enqueue(ctx, "pay", map[string]any{"lines": []int{}}, EnqueueOptions{IdempotencyKey: os.Getenv("KEY")})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(job.ID)
}
"""

each_language = pytest.mark.parametrize("language", ["node", "go"])


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> dict[str, list[str]]:
    """The command that runs the program, by language."""
    folder = tmp_path_factory.mktemp("programs")
    shutil.copy(ROOT / "clients/node/relet.mjs", folder)
    subprocess.run([sys.executable, ROOT / "clients/bundle.py", folder / "relet.go"], check=True)
    (folder / "main.mjs").write_text(NODE_PROGRAM)
    (folder / "main.go").write_text(GO_PROGRAM)
    env = {"HOME": str(folder), **os.environ, "CGO_ENABLED": "0"}
    subprocess.run(
        [require_program("go"), "build", "-o", "main", "relet.go", "main.go"], cwd=folder, env=env, check=True
    )
    return {"node": [require_program("node"), str(folder / "main.mjs")], "go": [str(folder / "main")]}


@pytest.fixture
def deployment(shared_url: str, tmp_path: Path) -> Iterator[Deployment]:
    (tmp_path / "shop.py").write_text(TASKS)
    with ExitStack() as stack:
        deployment = Deployment(shared_url, [], stack, tmp_path / "web.log")
        deployment.server("5m", "shop", PYTHONPATH=str(tmp_path))
        yield deployment


def pay(deployment: Deployment, **args: object):
    return deployment.app.enqueue_by_name("pay", {"lines": [{"sku": "a"}]} | args, queue="text", max_attempts=1)


@each_language
def test_old_worker_leaves_jobs_with_unknown_arguments_to_a_new_worker(
    deployment: Deployment, programs: dict[str, list[str]], language: str
):
    app = deployment.app
    jobs = {
        "dry_run": pay(deployment, dry_run=True),
        "lines[1].gift": pay(deployment, lines=[{"sku": "a"}, {"sku": "b", "gift": True}]),
    }
    with_default = pay(deployment)

    deployment.program(programs[language], ROLE="old")

    assert with_default.result(TIMEOUT_S) == "old"
    for path, job in jobs.items():
        reason = f"newer code for up to an hour, because the last worker did not know the argument {path}"
        until(lambda job=job, reason=reason: reason in app.why(job.id)[0], TIMEOUT_S, 0.05)
    app.workers.drain(app.workers.list()[0].id)
    deployment.program(programs[language], ROLE="new")
    assert [job.result(TIMEOUT_S) for job in jobs.values()] == ["new", "new"]


def test_old_go_worker_leaves_a_job_with_a_longer_tuple_to_a_new_worker(
    deployment: Deployment, programs: dict[str, list[str]]
):
    app = deployment.app
    job = pay(deployment, size=[1, 2, 3])

    deployment.program(programs["go"], ROLE="old")

    until(lambda: job.state == "succeeded" or "the argument size[2]" in app.why(job.id)[0], TIMEOUT_S, 0.05)
    assert job.state != "succeeded"
    app.workers.drain(app.workers.list()[0].id)
    deployment.program(programs["go"], ROLE="new")
    assert job.result(TIMEOUT_S) == "new"


def test_go_task_that_does_not_state_its_parameters_runs_with_any_arguments(
    deployment: Deployment, programs: dict[str, list[str]]
):
    job = pay(deployment, dry_run=True)

    deployment.program(programs["go"], ROLE="plain")

    assert job.result(TIMEOUT_S) == "plain"


def test_idempotency_key_means_the_same_in_node_and_go(deployment: Deployment, programs: dict[str, list[str]]):
    token = deployment.app.tokens.add("shop", role="operator", scopes=["jobs.enqueue"], by="ann").token
    env = os.environ | {"RELET_SERVER": f"http://127.0.0.1:{deployment.network.target}", "RELET_TOKEN": token}
    keys = ["для-новых", "voilà", "注文😀"]

    node, go = (
        [subprocess.check_output(command, env=env | {"KEY": key}, timeout=TIMEOUT_S) for key in keys]
        for command in programs.values()
    )

    assert node == go
    assert len(deployment.app.jobs.list()) == len(keys)
