"""Viewstamped Replication on top of a totally ordered process group, without I/O.

The protocol follows Liskov and Cowling, "Viewstamped Replication Revisited" (2012). The group takes
over the primary's job of ordering requests. docs/explanation/replication.md describes the design
and its sources.

Start with `replica.ReplicaCore`, which ties the other modules together.
"""
