"""What every daemon needs: the life cycle of its process, logging, disk writes and HTTP.

Nothing here depends on a particular daemon. The Corosync counterparts are in exec/main.c and
exec/logsys.c.
"""
