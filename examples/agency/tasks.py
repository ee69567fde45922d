"""The agency's app: lead → site → mail → delivery, with a queue for each stage.

Each job enqueues the next stage in the same transaction that records its own success.
"""

from __future__ import annotations

import os
import time
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from examples.agency import mail, records, sites, writer
from examples.agency.leads import MIN_SCORE, Lead, score, validation_error
from examples.retry import with_retries
from relet import App, Context, Price, Received, Reject, Snooze, chain

FOLDER = Path(os.environ.get("AGENCY_FOLDER", "made")).absolute()
"""The folder in which generated sites are stored."""
HOME = os.environ.get("AGENCY_HOME", "http://127.0.0.1:8702")
"""The base URL at which the sites are served."""
PUBLIC_SECRET = "for tests only: set CLAY_WEBHOOK_SECRET"
SECRET = os.environ.get("CLAY_WEBHOOK_SECRET") or os.environ.get("AGENCY_SECRET") or PUBLIC_SECRET
"""The secret with which the sender of leads signs its requests to /hooks/clay."""

app = App()
app.queue("lead", concurrency=5, rate="50/min")
app.queue("site", concurrency=3, rate="20/min")
app.queue("mail", concurrency=10, rate="100/min")
# Only the first step of a delivery runs in this queue. The later steps run in `handover`.
app.queue("delivery", concurrency=2, rate="10/min")
app.prices["claude-haiku-4-5*"] = Price(1, 5)  # The prices are in USD per million input and output tokens.
app.budget("claude", "5 USD/day", queue="site")

write_site_text = app.mock(writer.write_offline)(writer.write_with_claude)
"""The function that writes a site's text. It calls Claude, or the offline mock if RELET_MOCK=1."""


@contextmanager
def open_app() -> Generator[None]:
    """Create the agency's tables and its campaign schedule, then keep the app open for the block."""
    with_retries(_prepare)
    with app:
        yield


def _prepare() -> None:
    with app.transaction() as db:
        records.create_tables(db)
    app.schedules.upsert("campaign", campaign.call(), cron="0 9 * * mon-fri")


# ── leads ─────────────────────────────────────────────────────────────────────────────────────────────────────────────
@app.inbound("clay", secret=SECRET, style="plain", header="X-Clay-Signature", queue="lead")
def receive(ctx: Context, event: Received) -> int:
    """Handle a webhook request with one lead or a list of leads, by enqueuing a `judge` job for each."""
    try:
        decoded = msgspec.json.decode(event.raw, type=Lead | list[Lead])
    except msgspec.DecodeError as error:
        raise Reject(f"The request body is not a lead or a list of leads: {error}") from error
    leads = decoded if isinstance(decoded, list) else [decoded]
    with ctx.transaction() as db:
        app.enqueue_many((judge.call(lead) for lead in leads), tx=db)
    return len(leads)


@app.task(name="agency.judge", queue="lead", unique="{lead.email}")
def judge(ctx: Context, lead: Lead) -> str:
    """Enqueue `make_site` for a lead that is valid, new, and scores high enough."""
    if error := validation_error(lead):
        raise Reject(f"The lead is invalid: {error}")
    points = score(lead)
    with ctx.transaction() as db:
        if not records.add_lead(db, lead, points):
            return "duplicate lead"
        if points < MIN_SCORE:
            return f"not qualified: {points} points"
        make_site.options(tx=db).enqueue(lead)
    return f"{points} points"


# ── sites ─────────────────────────────────────────────────────────────────────────────────────────────────────────────
@app.task(name="agency.make_site", queue="site", timeout="3m")
def make_site(ctx: Context, lead: Lead) -> str:
    """Have the model write the site's text, then render and store the page."""
    try:
        reply = write_site_text(lead)
    except writer.Busy as busy:
        ctx.pause_queue(until=busy.after, reason="Claude is busy")
        raise Snooze(busy.after, str(busy)) from busy  # A snooze uses no attempt, however long Claude stays busy.
    ctx.llm(writer.MODEL, input_tokens=reply.input_tokens, output_tokens=reply.output_tokens)
    sites.save(FOLDER / "sites", lead.site, sites.render(lead, reply.words))
    with ctx.transaction() as db:
        records.record_stage(db, lead.site, "made")
        write_to_owner.options(tx=db).enqueue(lead)
    return lead.site


# ── mail ──────────────────────────────────────────────────────────────────────────────────────────────────────────────
@app.task(name="agency.write_to_owner", queue="mail", timeout="1m")
def write_to_owner(ctx: Context, lead: Lead) -> None:
    """Email the site's owner, then start the delivery.

    If a run is interrupted after sending, the next run sends the message again with the same Message-ID.
    """
    message = mail.build_message(lead, ctx.idempotency_key, HOME)
    ctx.lease.check()
    try:
        mail.send(message)
    except mail.NoSuchMailbox as error:
        raise Reject(str(error)) from error
    with ctx.transaction() as db:
        records.record_stage(db, lead.site, "mailed")
        records.record_email(db, lead, time.time())
        chain(publish.call(lead), inspect.call(lead), hand_over.call(lead)).enqueue(tx=db)


@app.task(name="agency.campaign", queue="mail")
def campaign(ctx: Context, days: float = 3) -> int:
    """Enqueue a reminder for each owner who has not opened the first email within `days` days.

    `open_app` creates the schedule for this task.
    """
    with ctx.transaction() as db:
        unopened = records.unopened(db, before=time.time() - days * 86_400)
        app.enqueue_many((remind.options(idempotency_key=lead.site).call(lead) for lead in unopened), tx=db)
    return len(unopened)


@app.task(name="agency.remind", queue="mail", timeout="1m")
def remind(ctx: Context, lead: Lead) -> None:
    """Send a reminder to the site's owner."""
    message = mail.build_message(lead, ctx.idempotency_key, HOME, reminder=True)
    ctx.lease.check()
    mail.send(message)
    with ctx.transaction() as db:
        records.record_stage(db, lead.site, "reminded")


# ── delivery ──────────────────────────────────────────────────────────────────────────────────────────────────────────
@app.task(name="agency.publish", queue="delivery")
def publish(lead: Lead) -> None:
    """Copy the site to the public folder. This is the first step of a delivery."""
    sites.copy(lead.site, FOLDER / "sites", FOLDER / "public")


@app.task(name="agency.inspect", queue="handover")
def inspect(lead: Lead) -> None:
    """Check that the published page is complete. This is the second step of a delivery."""
    if not sites.is_complete(FOLDER / "public", lead):
        raise ValueError(f"{FOLDER}/public/{lead.site} is not the site of {lead.company}")


@app.task(name="agency.hand_over", queue="handover")
def hand_over(ctx: Context, lead: Lead) -> None:
    """Record the site as delivered. This is the last step of a delivery."""
    with ctx.transaction() as db:
        records.record_stage(db, lead.site, "delivered")
