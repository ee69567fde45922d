"""The commands that inspect or change what is in a store."""
