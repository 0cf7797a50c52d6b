"""`unisono data`, which works with the keys of a `Dict` and the jobs of a `Queue`."""
