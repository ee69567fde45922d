"""A Django model that has no table.

It exists to define Relet's permissions and its entry in the admin site. Django also sends migration signals only for
apps that have a model.
"""

from __future__ import annotations

from typing import Any

from django.db import models


class NoRows(models.Manager[Any]):
    """A manager that returns no rows, so that `dumpdata` and other tools that read every model need no table."""

    def get_queryset(self) -> models.QuerySet[Any]:
        return super().get_queryset().none()


class Dashboard(models.Model):
    """A model without a table that defines the permissions to view and to manage jobs."""

    objects = NoRows()

    class Meta:
        managed = False
        base_manager_name = "objects"
        verbose_name_plural = "dashboard"
        default_permissions = ()
        permissions = (("view_jobs", "Can view jobs"), ("steer_jobs", "Can enqueue, retry, cancel and pause jobs"))
