"""The cluster engine that replaces Corosync: Totem, services, transports, IPC and the daemon."""
