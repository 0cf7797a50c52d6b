"""`unisono data get`, `set`, `delete` and `watch`, which use the keys of a replicated `Dict`."""
