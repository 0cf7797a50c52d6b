"""Process groups whose members authenticate each other with a shared key.

CPG admits any process that can connect to the ring daemon. A daemon that has more privileges than
such a process therefore uses its groups through `group.SealedGroup`.
"""
