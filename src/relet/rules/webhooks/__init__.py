"""The messages, signatures and permitted addresses of outgoing and incoming webhooks."""
