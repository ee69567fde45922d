"""The rules for a store's methods, and the types that they take and return. See `store/DESIGN.md`."""
