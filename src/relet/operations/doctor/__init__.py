"""The checks of `relet doctor`, which find problems with the store, this host and the jobs. See DESIGN.md."""
