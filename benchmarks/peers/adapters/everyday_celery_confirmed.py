"""Celery on RabbitMQ, whose sends wait for the broker's confirmation."""

from everyday_celery import app, producer, run

__all__ = ["app", "producer", "run"]

app.conf.broker_transport_options = {"confirm_publish": True}
