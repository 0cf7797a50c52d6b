"""Embedding: a member of the ring within the program itself, without daemon, root or configuration.

Interface:   `unisono.embedded`, whose node is the same as that of `unisono.connect`.
Corosync:    none; corosync#775 asks for it.
Invariants:  ring, services and secure transport are the daemon's, on the program's own event loop.
Must not:    is loaded by programs that only connect.
"""
