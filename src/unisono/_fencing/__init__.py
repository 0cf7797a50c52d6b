"""Fencing of virtual machines, compatible with fence_virt."""
