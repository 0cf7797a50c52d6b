"""`unisono lock`: run a command while holding a cluster-wide lock."""
