"""AIS: checkpoints, events, message queues and locks as one replicated state; membership; timers.

Interface:   `state.State` for `unisono.replicated._core`: operations in, answers and notices out.
             `clm` (membership) and `tmr` (timers) are machines of their own, without replication.
Invariants:  who calls is what the kernel told the daemon that accepted the caller; every node
             checks every right again; times are agreed on; nothing waits for a node that is gone.
See also:    `unisono.ais._wire` for requests and policies, docs/explanation/ais.md for the design.
"""
