"""An order workflow on three nodes, two of which fail on the way."""
