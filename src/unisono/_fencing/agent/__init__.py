"""Fencing agent: asks hosts to switch a virtual machine off, as fence_xvm and fence_virt do.

Interface:   the program `unisono-fence-virt`, by any of the three names; options.py lists what it
             takes, `ask` of transports.py is one request.
Corosync:    none; fence-agents agents/virt/client.
Invariants:  an answer counts only for the request that it belongs to; without a key nothing is
             sent, unless the user says so.
Must not:    load what a plain request does not need: a cluster waits for each start.
"""
