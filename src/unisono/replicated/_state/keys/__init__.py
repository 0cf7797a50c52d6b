"""`Dict`: its replicated state, and the interface that applications use."""
