"""Logs: what administrators see of a running daemon: log lines and counters.

Interface:   Corosync's log line formats, JSON lines; syslog.
Corosync:    corosync exec/logsys.c.
Invariants:  nothing that the network can trigger writes more lines than its bound; no target of
             the log ever holds up the ring: each has a thread and a bounded queue.
Must not:    is called by a machine: machines emit log events.
"""
