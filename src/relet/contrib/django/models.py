"""A model without a table: it carries the permissions and the entry in the admin, and makes Django send `post_migrate`."""

from __future__ import annotations

from typing import Any

from django.db import models


class NoRows(models.Manager[Any]):
    """For `dumpdata`, and whatever else reads every model."""

    def get_queryset(self) -> models.QuerySet[Any]:
        return super().get_queryset().none()


class Dashboard(models.Model):
    """Who may see and steer jobs."""

    objects = NoRows()

    class Meta:
        managed = False
        base_manager_name = "objects"
        verbose_name_plural = "dashboard"
        default_permissions = ()
        permissions = (("view_jobs", "Can view jobs"), ("steer_jobs", "Can enqueue, retry, cancel and pause jobs"))
