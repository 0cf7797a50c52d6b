"""Infrastructure shared by all daemons: process life cycle, logging and the blackbox.

Nothing here depends on a particular daemon. The Corosync counterparts are in exec/main.c and
exec/logsys.c.
"""
