"""Member: one member of a ring on an event loop, wherever that loop runs.

Interface:   `NodeDriver`, `Network`: the node core with its timer, its sockets and its keys.
Corosync:    exec/main.c, exec/totemnet.c.
Invariants:  the daemon and the member in a program's own process are driven by the same code.
Must not:    serves other processes, reads configuration files, ends the process (daemons).
"""
