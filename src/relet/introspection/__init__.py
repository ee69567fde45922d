"""All code that reads stack frames, the heap or a library's private names, or replaces its methods. See `DESIGN.md`."""
