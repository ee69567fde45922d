"""Benchmarks of Relet, run by `make bench`.

    python -m benchmarks [--engine sqlite,postgres] [--only drain,latency] [--quick | --long] [--json FILE]

Each measurement is compared with a baseline from the same run, usually the "raw engine". That baseline executes the
same SQL statements with precomputed parameters and discards the results, so the difference is Relet's Python overhead.
Machines differ and are noisy, so quote the ratio before the absolute number.
"""
