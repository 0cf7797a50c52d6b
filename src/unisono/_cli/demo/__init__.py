"""The demonstration: a replicated key-value store on three nodes, one of which is killed.

Interface:   the public Python API only; what it does any program can do.
Invariants:  a run leaves no process and no file behind, however it ends.
"""
