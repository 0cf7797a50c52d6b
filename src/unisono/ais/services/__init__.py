"""The AIS services as sans-I/O state machines.

Checkpoints, events, message queues and locks form one replicated state, `state.State`, which
consumes operations and produces responses and notifications. Membership (`clm`) and timers (`tmr`)
are separate and not replicated.

A caller's identity is what the kernel reported to the daemon that accepted it, and every node
checks every permission again. All nodes agree on the time, and no request waits for a node that has
left. See `unisono.ais.wire` for the messages and docs/explanation/ais.md for the design.
"""
