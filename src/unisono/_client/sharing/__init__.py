"""How a node from `connect` uses a replica that it does not run itself."""
