"""Judge health and uptime, group failures by cause, and decide which alerts to send."""
