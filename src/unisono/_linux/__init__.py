"""Linux: the only package that touches kernel calls and C libraries by number.

Interface:   socket options, fork and locks, allocator and memory locking, interface addresses,
             credentials, semaphores.
Invariants:  asking is separate from needing: what is refused comes back as a value.
Must not:    decides, logs or waits for events.
"""
