"""Deterministic simulation of the replication protocol.

`generator` turns a seed into a `Plan` of faults, operator actions and requests. `Director` performs
a plan on any `System`, while `History` and `FailureModel` judge the results from the outside.
`ModelCluster` is the fast system: real `ReplicaCore`s on models of the group, links and disks.
`pair` runs two voters on it, with models of a quorum device and of fencing.

docs/explanation/replication-testing.md describes the checks and their limits.
"""
