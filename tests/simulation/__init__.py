"""Unisono's own fault campaigns, built on the simulator in `unisono.testing.simulator`.

The approach follows TigerBeetle's VOPR, FoundationDB's simulation testing and etcd's rafttest. See
README.md for an overview.
"""
