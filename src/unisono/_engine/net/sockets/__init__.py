"""Transport: datagrams between the nodes of a ring.

Interface:   UDP over IPv4 and IPv6, unicast, multicast and broadcast.
Corosync:    corosync exec/totemnet.c, totemudp.c, totemudpu.c.
Invariants:  the network can do anything; a transport counts, logs and drops, and never raises.
Must not:    looks into a datagram (totem, wire.ring).
"""
