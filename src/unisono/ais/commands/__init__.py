"""`unisono ais`: inspect AIS objects, their permissions and the audit log."""
