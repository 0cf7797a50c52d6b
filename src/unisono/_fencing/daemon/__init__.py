"""unisono-fenced: the host daemon that switches virtual machines when their cluster asks for it.

Interface:   fence_virtd(8)'s options that matter today, signals, the sockets of its listeners.
Corosync:    fence-agents agents/virt/server.
Invariants:  one task for each request, and none waits for another; nothing remote stops the daemon.
Must not:    decide who may ask and what is certain (`unisono._fencing.core`).
"""
