"""A document pipeline, whose flow owns the jobs of its stages. Run it with `make pipeline`."""
