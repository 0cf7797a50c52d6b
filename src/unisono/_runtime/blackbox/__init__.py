"""The blackbox: an in-memory log that is dumped in the format of libqb after a crash."""
