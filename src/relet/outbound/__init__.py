"""Sends messages to other services: HTTP requests for webhooks and alerts, and e-mail."""
