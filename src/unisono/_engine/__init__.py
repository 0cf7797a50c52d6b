"""The Corosync replacement: Totem, its services, transports, IPC and the daemon."""
