"""Viewstamped Replication, without I/O.

The protocol follows Liskov and Cowling, "Viewstamped Replication Revisited" (2012). A process group
provides the membership and carries the view changes, and all other messages go point to point.
docs/explanation/replication.md describes the design and its sources.

Start with `replica.ReplicaCore`, which ties the other modules together.
"""
