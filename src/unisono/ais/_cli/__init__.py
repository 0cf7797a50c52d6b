"""`unisono ais`: shared objects, their owners and rights, and the audit log."""
