"""A ring member that runs inside an application, without a daemon, root or configuration file.

`unisono.embedded` returns the same `Cluster` type as `unisono.connect`. It runs the daemon's
ring, services and secure transport on the application's event loop. Applications that only connect
to a daemon never import this package. Corosync has no equivalent; corosync#775 requests one.
"""
