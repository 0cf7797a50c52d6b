"""Hypervisor drivers: libvirt, QEMU's QMP sockets and a null driver for testing.

An unresponsive hypervisor does not block the others. Its driver fails fast and reconnects in the
background.
"""
