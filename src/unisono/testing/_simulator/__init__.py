"""Deterministic simulation of the ring and its services, with fault injection.

The simulator drives the sans-I/O packages exactly as the daemon does, but in virtual time and
without sockets. It takes a seed or a scenario script and produces a merged trace of all nodes,
which the checkers verify. The same seed always produces the same trace, because nothing reads the
wall clock and all randomness comes from seeded `random.Random` instances.

The approach follows TigerBeetle's VOPR, FoundationDB's simulation testing and etcd's rafttest. See
DESIGN.md for an overview.
"""
