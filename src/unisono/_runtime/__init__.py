"""Runtime: what every daemon needs: its process, readiness, configuration files, key files.

Interface:   `Daemon`, `Instance`, `ConfigReloader`, `PeerResolver`, key files.
Invariants:  knows no daemon; files are read outside the ring's path.
Corosync:    exec/main.c, exec/coroparse.c.
"""
