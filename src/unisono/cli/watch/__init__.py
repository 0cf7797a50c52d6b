"""Live views of a cluster: `unisono view` in a browser and `unisono status --watch` in a terminal.

`History` turns successive status responses into a `Snapshot`, which the two front ends render. Both
are read-only clients, and they show missing information as unknown instead of guessing.
"""
