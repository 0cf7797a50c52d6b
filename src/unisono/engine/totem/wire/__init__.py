"""Wire formats of the single ring protocol and of the totempg packets inside it.

This is version 3 as Corosync 3 sends it over udp and udpu, little-endian only (exec/totemsrp.c,
exec/totempg.c). Every count is checked against the datagram's length before it is used.
"""
