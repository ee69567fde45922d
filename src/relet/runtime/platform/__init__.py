"""Functions that hide the differences between Linux, macOS and Windows.

Code that also runs on Windows calls these functions instead of checking the platform itself. A feature that needs
`fork` or POSIX signals first calls `processes.refusal`, which returns an error text on systems without them. After that
check, the feature may use POSIX freely. See DESIGN.md.
"""
