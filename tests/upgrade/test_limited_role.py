"""A role that could work before a migration still can, although new functions are not executable by default."""

from uuid import uuid4

import psycopg
import pytest

from relet import App, Limit
from relet.store.postgres.open import migrate_postgres
from tests.store.postgres.test_privileges import DEFAULT_PRIVILEGES, WORKER, url_for
from tests.upgrade.sources import RELEASES, dump_name
from tests.upgrade.test_stores import FOLDER, read_dump

pytestmark = pytest.mark.slow

DENIED_FUNCTIONS = """
select proname from pg_proc
where pronamespace = 'relet'::regnamespace and prorettype <> 'trigger'::regtype and not has_function_privilege(oid, 'execute')
"""


@pytest.fixture(params=RELEASES)
def limited_url(request, pg_url):
    """Migrate the store of a release, and provide the URL of a role that got its grants before that."""
    role = f"relet_test_{uuid4().hex[:12]}"
    _, dump = read_dump(FOLDER / f"{dump_name(request.param)}.postgres.sql.gz")
    with psycopg.connect(pg_url, autocommit=True) as owner:
        owner.execute("alter default privileges revoke execute on functions from public")
        owner.execute(dump.encode())
        owner.execute(f"create role {role} login; grant execute on all functions in schema relet to {role}")
        owner.execute((WORKER + DEFAULT_PRIVILEGES).format(role=role))
        migrate_postgres(pg_url)
        yield url_for(pg_url, role)
        owner.execute(f"drop owned by {role}; drop role {role}")


def test_limited_role_enqueues_and_runs_jobs_after_the_migration(limited_url):
    with App(limited_url) as app, psycopg.connect(limited_url) as db:
        assert db.execute(DENIED_FUNCTIONS).fetchall() == []
        variants = [{}, {"unique": "key", "rerun": True}, {"order": "key"}, {"limits": [Limit("bank", concurrency=1)]}]
        tasks = [app.task(name=f"task{n}", **options)(lambda: "done") for n, options in enumerate(variants)]
        jobs = [task.enqueue() for task in tasks] + [task.options(tx=db).enqueue() for task in tasks]
        db.commit()
        app.webhooks["example.com"].delete()  # A worker would send requests to this address.
        with app.worker():
            assert [job.result("60s") for job in jobs] == ["done"] * 8
