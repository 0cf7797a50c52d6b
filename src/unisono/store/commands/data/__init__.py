"""`unisono data`, which works with the keys of a `Dict` and the dead letters of a `Queue`."""
