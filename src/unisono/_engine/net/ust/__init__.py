"""The secure transport (UST): sessions, keys and links between the ring's datagrams and sockets.

Interface:   the machine's five verbs; UST/1 packets on one side, the ring's datagrams on the other.
See also:    knet (libknet crypto, links, path MTU), WireGuard for sessions and timers.
Invariants:  nothing unauthenticated goes up; whatever fails here is counted and dropped, and no
             failed handshake takes anything from a peer that works.
Must not:    I/O, clocks, randomness: time and entropy come in as arguments.
"""
