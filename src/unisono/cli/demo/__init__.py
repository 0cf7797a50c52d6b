"""`unisono dev demo`: short runs of the real components in which something fails.

Without a name, the demo is a replicated key-value store on three nodes, one of which is killed. The
named demos are the modules `fence`, `ais`, `sam` and `blackbox`, which share `scenario`. A run
removes all of its processes and files, even if it fails or is interrupted.
"""
