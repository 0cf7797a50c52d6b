"""`unisono dev demo`: short runs of the real components in which something fails.

The demos are the modules `engine`, `store`, `fence`, `ais`, `sam` and `blackbox`, which share
`scenario`. Without a name, the first two run in turn. A run removes all of its processes and files,
even if it fails or is interrupted.
"""
