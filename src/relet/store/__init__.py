"""Job storage: the store's methods, their argument and result types (`port`), and the database engines."""
