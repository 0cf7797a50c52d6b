"""Servers for local clients: libqb IPC over shared memory or datagrams, and a framed stream.

This package handles connection set-up, transports and flow control. It passes whole messages to and
from a handler, which interprets them and decides who may connect. A client that corrupts its files,
sockets or headers loses its own connection and affects no other client.

The libqb side follows libqb's lib/ipc_setup.c, ipc_shm.c, ipc_socket.c and ringbuffer.c, and
Corosync's exec/ipc_glue.c. See DESIGN.md for details.
"""
