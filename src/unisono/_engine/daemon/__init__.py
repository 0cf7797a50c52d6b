"""unisonod: the daemon `unisonod`; the only package that wires machines to drivers.

Interface:   corosync(8)'s options that matter today, signals, the ring-id file.
Corosync:    corosync exec/main.c.
Invariants:  one process, one loop; effects are carried out in the order given. Threads only wait
             for disks and name servers: a log's targets, the configuration, addresses.
Must not:    decides what a datagram or a request means (totem, services).
"""
