"""Queries and administrative actions, such as listing jobs or pausing a queue, with one module per subject.

Each of these operations is defined once. The Python API, the command line, the HTTP API and the dashboard all call that
one definition.
"""
