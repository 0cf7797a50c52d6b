"""The transports that carry ring traffic: their protocol state machines and sockets."""
