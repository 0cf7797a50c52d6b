"""The blackbox: an in-memory log that is dumped to disk on request or after a crash."""
