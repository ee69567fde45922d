"""The decisions of each feature, as functions that do no I/O and never read a clock."""
