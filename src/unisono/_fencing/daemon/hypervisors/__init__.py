"""Hypervisors: what lists, stops and starts the machines of this host.

Interface:   `hypervisor.Hypervisor`; libvirt's, QEMU's own sockets, and one that only pretends.
Invariants:  one that does not answer holds up nobody: it says so at once, and comes back by itself.
"""
