"""What is wrong with the store, this host and the jobs, and what to do about it. See DESIGN.md beside this."""
