"""knet: the transport of Corosync 3, spoken with libknet and with other nodes of Unisono.

Interface:   the machine's five verbs (`machine.KnetTransport`), driven as the secure transport's;
             knet packets on one side, the ring's datagrams on the other.
Corosync:    libknet 1.25 to 1.35 and main, below exec/totemknet.c; wire.knet has the packets.
Invariants:  whatever the network brings is counted and dropped, or opens with the cluster's key;
             only answers to own pings keep a link up; nothing is believed from another address.
Must not:    I/O, clocks, randomness: time and entropy come in as arguments.
"""
