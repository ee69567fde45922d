"""Move a store to another database. Start with `DESIGN.md` and `protocol.py`."""
