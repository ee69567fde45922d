"""The tables of receipts and of the outbox. Relet uses these models only to create the tables."""

from __future__ import annotations

from django.db import models

from relet.store.external_tx import outbox, receipts
from relet.store.external_tx.application import NAME_CHARS


class Receipt(models.Model):
    """The proof that an atomic task has committed, with its result."""

    id = models.CharField(primary_key=True, max_length=receipts.ID_CHARS)
    name = models.CharField(max_length=NAME_CHARS)
    job_id = models.CharField(max_length=outbox.TOKEN_CHARS)
    flow_round = models.IntegerField()
    made_at = models.BigIntegerField()
    result = models.TextField(null=True)

    class Meta:
        db_table = receipts.TABLE
        default_permissions = ()
        indexes = (models.Index(fields=["made_at"], name="jobs_receipt_made_at"),)


class OutboxRow(models.Model):
    """An enqueue or an event that no worker has relayed to the store yet."""

    name = models.CharField(max_length=NAME_CHARS)
    token = models.CharField(max_length=outbox.TOKEN_CHARS)
    version = models.IntegerField()
    made_at = models.BigIntegerField()
    body = models.TextField()

    class Meta:
        db_table = outbox.TABLE
        default_permissions = ()
