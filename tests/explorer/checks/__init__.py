"""The guarantees: of every state of the store, of each start of a job, and of the outcome of a whole program."""
