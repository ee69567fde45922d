"""Parse a document, embed its pages on a GPU, let a person review it, and publish it."""

import json
import os
import time
from pathlib import Path

from relet import App, Flow, JobFailed, Reject

RELEASE = int(os.environ.get("PIPELINE_RELEASE", "1"))
"""Imitates two releases of this file. The second one embeds with a model that the first does not know."""
MODELS = {1: "small", 2: "large"} if RELEASE == 2 else {1: "small"}

app = App()


def record(effect: str, document: int, revision: int, **details: object) -> None:
    """Stand in for the application's own tables."""
    with Path(os.environ["PIPELINE_FOLDER"], "effects").open("a") as effects:
        effects.write(json.dumps({"effect": effect, "document": document, "revision": revision, **details}) + "\n")


@app.task(name="pipeline.parse", executor="process", timeout="1m", max_attempts=2)
def parse(text: str) -> list[str]:
    if "\N{REPLACEMENT CHARACTER}" in text:
        os._exit(139)  # A parser that is written in C may take its whole process down.
    return text.split("\f")


@app.task(name="pipeline.embed", queue="gpu")
def embed(document: int, revision: int, page: int, model: str) -> None:
    if model not in MODELS.values():
        raise Reject(f"this release does not know the model {model}")
    if Path(os.environ["PIPELINE_FOLDER"], "model-is-broken").exists():
        raise Reject("the model cannot be loaded")
    record("embedded", document, revision, page=page, model=model)
    time.sleep(0.05)


@app.task(name="pipeline.publish")
def publish(document: int, revision: int) -> None:
    record("published", document, revision)


@app.task(name="pipeline.mark_failed")
def mark_failed(document: int, revision: int) -> None:
    record("failed", document, revision)


@app.task(name="pipeline.discard")
def discard(document: int, revision: int) -> None:
    record("discarded", document, revision)


@app.task(
    name="pipeline.ingest",
    unique="document:{document}",
    on_conflict="supersede",
    on_failure=mark_failed,
    on_cancel=discard,
    version=RELEASE,
)
def ingest(flow: Flow, document: int, revision: int, text: str, needs_review: bool = False) -> str:
    try:
        pages = flow.run(parse.call(text))
    except JobFailed as failed:
        if failed.kind not in ("ProcessDied", "TimeoutError"):
            raise
        return "unreadable"
    model = MODELS[flow.version]
    flow.run_all({page: embed.call(document, revision, page, model) for page in range(len(pages))})
    if needs_review and not flow.wait_for(f"reviewed:{document}:{revision}", bool, timeout="7d"):
        return "not approved"
    flow.step(publish.call(document, revision))
    return "published"
