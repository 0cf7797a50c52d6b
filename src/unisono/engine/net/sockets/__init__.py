"""The UDP sockets that carry ring traffic, over IPv4 or IPv6 unicast, multicast or broadcast.

Network errors are counted and logged but never raised, and datagram contents are never inspected.
See Corosync's exec/totemnet.c, totemudp.c and totemudpu.c.
"""
