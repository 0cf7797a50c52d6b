"""The `unisono` command and the Corosync-compatible tools.

Commands talk to the daemons through the client API. They never import the daemon or the simulator,
which they start with exec instead. Each command imports its dependencies only when it runs, to keep
start-up fast.
"""
