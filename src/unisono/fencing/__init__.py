"""Fencing of virtual machines, which replaces fence_virt.

The agent `unisono-fence-virt` runs in a guest, and asks `unisono-fenced` on the hosts to power off
another guest. The daemons answer "off" only with evidence that the VM runs on no host. Agent and
daemon also work with their counterparts in fence_virt.

Read these first:

* `wire/protocol.py`: the requests that an agent sends.
* `daemon/responder.py`: how the daemon admits and executes them.
* `core/decision.py`: when a VM counts as off.
"""
