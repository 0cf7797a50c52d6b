"""unisono-fenced, the host daemon that executes fence agents' requests.

It replaces fence_virtd(8) (fence-agents, agents/virt/server). Each request runs in its own task,
and no remote input can stop the daemon. This package does the I/O; access control and cluster
decisions are made in `unisono.fencing.core`.
"""
