"""The version of Relet. The build reads it from this file."""

__version__ = "0.11.0.dev0"
