"""Failure detection, shared by the secure transport and knet.

Each node judges its peers by their answers to link heartbeats (`peer`) and gossips its verdicts as
`reports`. From these, all nodes compute which of them should form the ring (`selection`).
`exclusions` decides when to act on the result, and `monitor` connects all of this to the
`endpoint`, from which both transports inherit.
See docs/explanation/failover.md.
"""
