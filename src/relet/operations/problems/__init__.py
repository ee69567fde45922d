"""The one list of problems, which `relet status`, `relet doctor`, the overview, metrics and alerts all show."""
