"""Sans-I/O logic of the fencing daemon: configuration, admission and cluster decisions.

`configuration` parses fence_virt.conf(5). `admission` and `access` filter requests, and `backend`
defines the interface that executes them. Two guarantees hold throughout: a VM is reported as off
only if it is known to be off, and a signed request is executed at most once.

Sockets and files belong to `unisono.fencing.daemon`. The reference implementation is
fence_virtd(8).
"""
