"""Administrative histories: files that change while nodes restart and the network splits.

`history` generates them, `corosync` is the reference, and `run` plays and checks them.
"""
