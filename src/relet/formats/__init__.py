"""Parse and format times, ids, names and text, and hide secrets in it. This package does no I/O."""
