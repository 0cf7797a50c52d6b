"""Wire: bytes to objects and back, for every format that leaves or enters the process.

Interface:   Totem ring datagrams, process-group packets, service messages, libqb IPC, the stream
             stream.
Corosync:    corosync exec/totemsrp.c, totempg.c, cpg.c, sync.c; libqb ipc_int.h.
Invariants:  a decoder raises WireError and nothing else, for every input.
Must not:    state, policy, defaults.
"""
