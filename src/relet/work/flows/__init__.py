"""How a flow runs. Loaded with the first job of one."""
