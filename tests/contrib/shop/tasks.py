"""Tasks of the Django project that `test_django_project.py` generates."""

import asyncio
import os
from pathlib import Path
from threading import Event

from django.db import transaction
from shop.models import Order

from relet import Context, Retry
from relet.contrib.django import app, policy
from relet.contrib.django.framework import base

task = base.task


@task(queue_name="billing")
@transaction.atomic
def charge(order_id: "NotImported", state="paid"):  # noqa: F821
    return Order.objects.filter(pk=order_id).update(state=state)


@task
async def count():
    return await Order.objects.acount()


@task
def echo(*args, **kwargs):
    return args, kwargs


@task
def fail(order_id):
    Order.objects.get(pk=order_id)


@task
def unstorable():
    return Order()


@task(takes_context=True)
@policy(retry=Retry(3, on=(OSError,)), unique="{key}")
def flaky(context, key):
    if context.attempt < 3:
        raise OSError(key)
    return [error.exception_class_path for error in context.task_result.errors]


@task
@policy(executor="process")
def apart():
    return os.getpid(), Order.objects.count()


@task
@policy(timeout="200ms")
async def hang():
    await asyncio.Event().wait()


@task(takes_context=True)
def stall_once(context):
    if context.attempt == 1:
        Path("stalled").touch()
        Event().wait()
    return context.attempt


@app.task(executor="process")
async def ship(ctx: Context, order_id: int) -> str:
    await Order.objects.filter(pk=order_id).aupdate(state="shipped")
    return ctx.task
