"""Deterministic simulation of the ring and its services, with fault injection.

The simulator drives the sans-I/O packages exactly as the daemon does, but in virtual time and
without sockets. It produces a merged trace of all nodes, which the checkers verify. The same seed
always produces the same trace, because nothing reads the wall clock and all randomness comes from
seeded `random.Random` instances.

This package holds what `testing.Cluster` and corosync-vqsim need. Unisono's own fault campaigns
extend it in tests/simulation, whose README describes the design of both.
"""
