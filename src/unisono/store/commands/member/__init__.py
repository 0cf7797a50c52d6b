"""`unisono member`, a process that votes, stores data and serves clients."""
