"""Simulator: the ring and its services under virtual time, with injected faults and checkers.

Interface:   seeds and scenario scripts in; a merged trace, a verdict, the command to repeat.
See also:    TigerBeetle's VOPR, FoundationDB's simulation, etcd raft's rafttest.
Invariants:  same seed, same trace: no wall clock, no randomness but `random.Random(seed)`.
Must not:    opens a socket; packages without I/O are driven here, exactly as the daemon does.
"""
