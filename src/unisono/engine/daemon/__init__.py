"""The `unisonod` daemon, the counterpart of Corosync's exec/main.c.

This package adds a command line, signal handling, IPC servers and persistent state to the protocol
code; it interprets no datagrams or requests itself. The daemon runs on a single event loop and
executes effects in order. Threads are used only to wait for disks and name servers.
"""
