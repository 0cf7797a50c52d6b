"""`unisono demo`: a replicated key-value store on three nodes, one of which is killed.

The nodes use only the public Python API. A run removes all of its processes and files, even if it
fails or is interrupted.
"""
