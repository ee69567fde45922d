"""The commands that set up, migrate, back up or move an installation."""
