"""Wire formats of fence_virt 4.x.

`protocol` covers the traffic between agents and host daemons, and `cpg_messages` the traffic
between fence_virtd hosts. All integers are little-endian, and decoders raise only ValueError. See
include/xvm.h and common/simple_auth.c in fence-agents' agents/virt.

This package does no I/O and generates no randomness. It avoids slow imports because the agent loads
it for every request.
"""
