"""The differences between operating systems, behind functions that work on Linux, macOS and Windows.

Code that also runs on Windows calls these functions instead of checking the platform itself. Features that need POSIX
processes call `processes.refusal` first, and may then use POSIX freely. See DESIGN.md.
"""
