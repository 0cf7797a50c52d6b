"""unisono-aisd: checkpoints, events, message queues and locks for the programs of this node.

Interface:   a Unix socket with the frames of `unisono.ais._wire.stream`; signals; a status socket.
Invariants:  who calls is what the kernel says; a program that misbehaves costs itself alone; the
             process has no rights of its own.
Must not:    decide who may do what (`unisono.ais._services`).
"""
