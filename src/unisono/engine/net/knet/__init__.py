"""Corosync 3's knet transport as a sans-I/O state machine, compatible with libknet 1.25 to 1.35.

It is driven in the same way as the secure transport. Packets are counted and dropped unless they
come from a configured address and authenticate with the cluster's key. Only replies to our own
pings keep a link up. The caller supplies the time and all randomness.
"""
