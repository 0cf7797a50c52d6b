"""Fencing protocol of fence_virt 4.x: requests, answers and lists of machines.

Interface:   protocol.py has the request of agents and the answers of host daemons, cpg_messages.py
             what hosts tell each other; all numbers are little-endian.
Corosync:    none; fence-agents agents/virt, include/xvm.h and common/simple_auth.c.
Invariants:  a decoder raises ValueError and nothing else, for every input.
Must not:    sockets, randomness, state; imports that take time: the agent starts for each request.
"""
