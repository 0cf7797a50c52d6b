"""Client: the core of the library, the same for asyncio and for blocking programs.

Interface:   the stream protocol with batches to our daemon, libqb CPG to a stock Corosync.
Corosync:    corosync lib/cpg.c.
Invariants:  the order of messages and views; what is buffered is bounded; cores do no I/O.
Must not:    waits (aio and blocking do), or imports the daemon.
"""
