"""How long a program waits for the ring, beside Corosync."""
