"""Failure detection and quarantine, shared by the secure transport and knet.

Each node judges its peers by their answers to link heartbeats (`peer`) and gossips its verdicts
(`reports`, `gossip`). From these, all nodes compute which of them should form the ring
(`selection`). `monitor` decides when to act on the result. See docs/explanation/failover.md.
"""
