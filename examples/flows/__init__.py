"""Four durable flows to copy. Each file is a whole app."""
