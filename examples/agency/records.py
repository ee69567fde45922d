"""What the agency remembers: tables in the store's own database, so that each row is written with the success of its job."""

from __future__ import annotations

from typing import Any
from uuid import uuid4

import msgspec

from examples.agency.leads import Lead
from examples.database import run

_TABLES = (
    (
        "create table if not exists lead"
        " (email text not null primary key, site text not null, company text not null, points integer)"
    ),
    "create table if not exists done (site text not null, what text not null, primary key (site, what))",
    "create table if not exists visit (id text not null primary key, site text not null, what text not null)",
    "create table if not exists letter (site text not null primary key, lead text not null, sent_at double precision not null)",
)


def open_records(db: Any) -> None:
    """Make the tables that are not there."""
    for table in _TABLES:
        run(db, table)


def add_lead(db: Any, lead: Lead, points: int) -> bool:
    """False: somebody with this address is known already."""
    rows = run(
        db,
        "insert into lead values (:email, :site, :company, :points) on conflict do nothing returning 1",
        email=lead.email.lower(),
        site=lead.site,
        company=lead.company,
        points=points,
    )
    return bool(rows)


def add_done(db: Any, site: str, what: str) -> None:
    """A site was made, mailed or delivered, or its owner reminded. Raises the database's error if it was before."""
    run(db, "insert into done values (:site, :what)", site=site, what=what)


def add_letter(db: Any, lead: Lead, sent_at: float) -> None:
    """The owner of a site has a mail about it."""
    run(
        db,
        "insert into letter values (:site, :lead, :sent_at)",
        site=lead.site,
        lead=msgspec.json.encode(lead).decode(),
        sent_at=sent_at,
    )


def unopened(db: Any, before: float) -> list[Lead]:
    """Who was written to before that, has neither opened the mail nor followed its link, and was not written to again."""
    rows = run(
        db,
        """
        select lead from letter where sent_at <= :before and site not in (select site from visit)
        and site not in (select site from done where what = 'reminded') order by site
        """,
        before=before,
    )
    return [msgspec.json.decode(lead, type=Lead) for (lead,) in rows]


def done(db: Any, what: str) -> list[str]:
    """The sites of which this was done."""
    return [site for (site,) in run(db, "select site from done where what = :what", what=what)]


def add_visit(db: Any, site: str, what: str) -> None:
    """Its owner has opened the mail, or followed the link in it."""
    run(db, "insert into visit values (:id, :site, :what)", id=uuid4().hex, site=site, what=what)


def delivered(db: Any) -> list[tuple[Any, ...]]:
    """Site, company and points of each that was delivered, how often its mail was opened, and how often the link followed."""
    return run(
        db,
        """
        select lead.site, company, points, count(case what when 'open' then 1 end), count(case what when 'visit' then 1 end)
        from lead left join visit on visit.site = lead.site
        where lead.site in (select site from done where what = 'delivered')
        group by lead.site, company, points order by company, lead.site
        """,
    )
