"""The migrations that create the receipts and the outbox."""
