"""Transports that carry the ring: protocol state machines and their sockets."""
