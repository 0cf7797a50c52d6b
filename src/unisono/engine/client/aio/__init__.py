"""The asyncio client: `connect`, `Cluster` and `Group`.

All protocol state lives in the sans-I/O cores; this package adds I/O and waiting. Process groups
start no task or thread that outlives a call, although the libqb handshake briefly uses a thread.
tools/generate_blocking.py generates the blocking client from `retry`, `session`, `group` and
`node`.
"""
