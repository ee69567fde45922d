"""Test that features work together, with seeded random sequences of calls, operator actions, failures and time.

python -m tests.combinations [--engine sqlite|postgres|all] [--sequences N] [--seed FIRST]

calls.py       the description of one call, and how random ones are drawn
tasks.py       the app, whose tasks behave as their calls describe
model.py       what the test knows about each job, and the rules for starting and ending one
checks.py      the invariants that hold after every step, and the check of `why`
repeats.py     the invariant of `at_most_once`
worker.py      a test harness that can keep several jobs running
player.py      the steps: everything that producers, workers and operators can do
recovery.py    the end of each sequence, which removes all causes and expects every job to end
generate.py    the choice of the next step
sequences.py   running, replaying and shortening sequences

A failure prints its shortest sequence as Python code, which can be pasted into `test_regressions.py`.
"""
