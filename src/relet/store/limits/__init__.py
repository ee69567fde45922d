"""Store code for everything that throttles jobs: queue limits, per-key limits, fair sharing, breakers and budgets."""
