"""Create the receipts and the outbox."""

from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    operations = (
        migrations.CreateModel(
            name="Receipt",
            fields=[
                ("id", models.CharField(max_length=64, primary_key=True, serialize=False)),
                ("name", models.CharField(max_length=50)),
                ("job_id", models.CharField(max_length=32)),
                ("flow_round", models.IntegerField()),
                ("made_at", models.BigIntegerField()),
                ("result", models.TextField(null=True)),
            ],
            options={
                "db_table": "jobs_receipt",
                "default_permissions": (),
                "indexes": [models.Index(fields=["made_at"], name="jobs_receipt_made_at")],
            },
        ),
        migrations.CreateModel(
            name="OutboxRow",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("name", models.CharField(max_length=50)),
                ("token", models.CharField(max_length=32)),
                ("version", models.IntegerField()),
                ("made_at", models.BigIntegerField()),
                ("body", models.TextField()),
            ],
            options={"db_table": "jobs_outbox", "default_permissions": ()},
        ),
    )
