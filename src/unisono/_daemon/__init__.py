"""What every daemon needs: its life cycle, its log, and HTTP for probes and metrics.

Nothing here depends on a particular daemon. The Corosync counterparts are in exec/main.c and
exec/logsys.c.
"""
