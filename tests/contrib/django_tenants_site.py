"""A program that serves async views for two tenants, and prints as JSON for which tenants their jobs have run.

Its arguments are the URLs of Django's database and of the store. The guide's package `customers` must be importable.
"""

import asyncio
import json
import subprocess
import sys
from contextlib import suppress
from contextvars import ContextVar

import django
import httpx2
from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.db import connection
from django.http import JsonResponse
from django.urls import path
from django.utils.deprecation import MiddlewareMixin
from psycopg.conninfo import conninfo_to_dict

from relet import AsyncFlow, chain
from relet.errors import UniqueConflict

options = conninfo_to_dict(sys.argv[1])
settings.configure(
    DATABASES={
        "default": {"ENGINE": "django_tenants.postgresql_backend", "NAME": options.pop("dbname"), "OPTIONS": options}
    },
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "relet.contrib.django"],
    MIDDLEWARE=["__main__.TenantMiddleware"],
    ROOT_URLCONF="__main__",
    ALLOWED_HOSTS=["*"],
    DEBUG_PROPAGATE_EXCEPTIONS=True,
    RELET={"url": sys.argv[2]},
)
django.setup()

import customers.hooks  # noqa: E402, F401  Django must be set up first
from customers.tasks import add_group  # noqa: E402  Django must be set up first
from django_tenants.utils import schema_context  # noqa: E402  Django must be set up first

from relet.contrib.django import app  # noqa: E402  Django must be set up first

SCHEMAS = ("acme", "beta", "other", "public")
variable = ContextVar("variable")
hook_events = set()


class TenantMiddleware(MiddlewareMixin):
    """Sets the tenant as django-tenants' own middleware does, but needs no table of domains."""

    def process_request(self, request):
        connection.set_schema(request.get_host())


@app.around_enqueue
def watch():
    token = variable.set(1)
    try:
        yield
    except UniqueConflict:
        hook_events.add("saw UniqueConflict")
        raise
    finally:
        variable.reset(token)  # This fails unless both halves of the hook run in one context.
    hook_events.add("ended")


@app.task
def tenant() -> str:
    return connection.schema_name


@app.task
async def enqueue_in_task(schema: str) -> str:
    await sync_to_async(lambda: connection.set_schema(schema))()
    return await (await tenant.aenqueue()).aresult("60s")


@app.task
async def enqueue_in_flow(flow: AsyncFlow, schema: str) -> str:
    await sync_to_async(lambda: connection.set_schema(schema))()
    return await flow.run(tenant.call())


@app.task
async def pass_on() -> str:
    return await (await tenant.aenqueue()).aresult("60s")


@app.task
async def plain_step(flow: AsyncFlow) -> str:
    return await flow.step(tenant.call())


both_have_chosen = asyncio.Barrier(2)


@app.task
async def choose_beside_another(schema: str) -> str:
    await sync_to_async(lambda: connection.set_schema(schema))()
    await both_have_chosen.wait()
    return await sync_to_async(lambda: connection.schema_name)()


async def enqueue_in_every_way(request):
    jobs = {"aenqueue": await tenant.aenqueue()}
    (jobs["aenqueue_many"],) = await app.aenqueue_many([tenant.call()])
    jobs["chain"], _ = await chain(tenant.call(), tenant.call()).aenqueue()
    batch = app.batch()
    batch.add(tenant.options(tags={"batch": request.get_host()}).call())
    await batch.aenqueue()
    (in_batch,) = await app.jobs.alist(tags={"batch": request.get_host()})
    jobs["batch"] = app.job(in_batch.id)
    async with app.transaction():
        jobs["app.transaction"] = await tenant.aenqueue()
    jobs["job of a job"] = await pass_on.aenqueue()
    jobs["step"] = await plain_step.aenqueue()
    with schema_context("other"):
        jobs["schema_context"] = await tenant.aenqueue()
    await (await add_group.aenqueue(f"for {request.get_host()}")).aresult("60s")
    for _ in range(2):
        with suppress(UniqueConflict):
            await tenant.options(unique="one", on_conflict="raise", delay="1h").aenqueue()
    return JsonResponse({way: await job.aresult("60s") for way, job in jobs.items()})


async def block_orm_thread(request):
    loop = asyncio.get_running_loop()
    job = await sync_to_async(lambda: asyncio.run_coroutine_threadsafe(tenant.aenqueue(), loop).result(60))()
    return JsonResponse(await job.aresult("60s"), safe=False)


urlpatterns = [path("all", enqueue_in_every_way), path("blocked", block_orm_thread)]


async def visit():
    async with httpx2.AsyncClient(transport=httpx2.ASGITransport(get_asgi_application())) as client:
        urls = ("http://acme/all", "http://beta/all", "http://acme/blocked")
        responses = await asyncio.gather(*map(client.get, urls))
    return dict(zip(("acme", "beta", "blocked"), (response.json() for response in responses), strict=True))


def query(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return [row[0] for row in cursor.fetchall()] if cursor.description else None


for schema in SCHEMAS:
    if schema != "public":
        query(f"create schema {schema}")
    query(f"create table {schema}.auth_group (id serial primary key, name text)")
with app, app.worker():
    seen = asyncio.run(visit())
    seen["chosen in a job"] = [task.enqueue("other").result("60s") for task in (enqueue_in_task, enqueue_in_flow)]
    pair = app.enqueue_many(map(choose_beside_another.call, ("acme", "beta")))
    seen["side by side"] = [job.result("60s") for job in pair]


def enqueue_in(schema, **options):
    with schema_context(schema):
        return tenant.options(delay="1h", **options).enqueue()


# A process without django-tenants stores its keys as the application's own hooks used to.
EARLIER_JOBS = """
import sys, relet
app = relet.App(sys.argv[1])

@app.around_enqueue
def send_tenant(enqueue):
    enqueue.headers["schema"] = "acme"
    yield

for option in ("unique", "idempotency_key", "order"):
    app.enqueue_by_name(sys.argv[2], {}, **{option: "earlier"}, delay="1h")
"""
subprocess.run([sys.executable, "-c", EARLIER_JOBS, sys.argv[2], tenant.name], check=True)
seen["keys"] = {}
seen["earlier keys"] = {}
for option in ("unique", "idempotency_key"):
    seen["keys"][option] = [enqueue_in(schema, **{option: "7"}).created for schema in ("acme", "acme", "beta", "beta")]
    seen["earlier keys"][option] = [enqueue_in(schema, **{option: "earlier"}).created for schema in ("acme", "beta")]
with schema_context("acme"):
    seen["keys"]["cancelled"] = [app.jobs.cancel(unique="7") for _ in range(2)]
with app.worker():
    tenant.options(order="drained").enqueue().result("60s")
    for schema, key in (("acme", "7"), ("beta", "7"), ("acme", "earlier")):
        enqueue_in(schema, order=key)
    tenant.options(order="drained").enqueue().result("60s")
seen["lines"] = sorted(line.key for line in app.lines.list() if line.key != "drained")
app.close()
seen["groups"] = {schema: query(f"select name from {schema}.auth_group") for schema in SCHEMAS}
seen["hooks"] = sorted(hook_events)
print(json.dumps(seen))
