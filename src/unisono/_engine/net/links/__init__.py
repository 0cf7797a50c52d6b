"""Links: the ways to the other nodes, for every transport whose packets we make ourselves.

Interface:   `events` (how a driver and a transport's machine speak), `link_config`, `Links` (which
             link carries what, and how much), `Assembly` (messages in pieces).
Corosync:    libknet's links, path MTU and link modes.
Invariants:  nothing but answers to our own questions keeps a link up, or says what it carries.
Must not:    formats, keys, sessions: those are the transports' (ust, knet).
"""
