"""Service messages: what the daemons of a ring say to each other inside totem's groups.

Interface:   the groups "a" (CMAP, CFG, CPG, VOTEQUORUM), "sync", and our private "unisono".
Corosync:    corosync exec/{sync,cpg,votequorum,cmap,cfg}.c, structs req_exec_*; extension is ours.
Invariants:  `decode_x` raises WireError and nothing else; `encode_x` zero-fills every padding.
Must not:    what a message means (services).
"""
