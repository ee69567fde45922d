"""The same orders through SQLAlchemy, in another database than the store. See ../README.md."""
