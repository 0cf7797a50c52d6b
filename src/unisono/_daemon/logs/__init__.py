"""Daemon logging and event counters.

Lines are written to standard error, files or syslog, in Corosync's format (exec/logsys.c) or as
JSON. Everything that network traffic can trigger is rate-limited. Each target has its own thread
and a bounded queue, so a slow target never delays the ring.

State machines do not call this package; they emit log events instead.
"""
