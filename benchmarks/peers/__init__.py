"""Compare Relet with other job queues ("peers") on the same workload in one run: `make bench-peers`.

    python -m benchmarks.peers [--peers pgqueuer,huey] [--seconds N] [--json FILE] [--markdown FILE]

Each system gets its own database on the same PostgreSQL server (or a file on the same disk), its own worker processes,
and the configuration that its documentation recommends for speed. Jobs take one integer and do nothing. All systems
record their runs in the same way, with the same clock.

The systems alternate within each round. The report gives medians, and their ratio to Relet on the same database engine
in the same run. Machines differ and are noisy, so quote the ratio before the absolute number.

`systems` lists the compared systems and their configuration, and `environment` installs them. `adapters/` holds the
glue code for each project. `deployment` runs one system on a fresh store, and `measure` takes the measurements.
`guarantees` lists what each system promises, with sources. `report` formats the results. `everyday` is a
separate, shorter comparison with default settings.
"""
