"""knet on the wire: libknet's packets, version 1 of its format, as they are before encryption.

Interface:   `packets` (data, pings, questions about the path MTU), `pieces` (messages that are
             larger than a packet), `compression`.
Corosync:    libknet/onwire.h, threads_tx.c, threads_rx.c; the same from kronosnet 1.25 to 1.35.
Invariants:  whatever comes in is a value within its ranges, or a WireError; what goes out is, too.
Must not:    keys (crypto.packet_seal), and what a packet means (knet).
"""
