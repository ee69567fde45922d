"""A flow that processes orders on a three-node cluster that survives two failures while it runs."""
