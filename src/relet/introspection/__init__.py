"""All code that reads stack frames, the heap or another library's private names. See `DESIGN.md`."""
