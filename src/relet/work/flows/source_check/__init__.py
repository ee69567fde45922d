"""Find mistakes in the code outside a flow's steps, by reading its source. `report.py` is the entry point."""
