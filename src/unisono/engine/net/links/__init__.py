"""Link monitoring, link selection and path MTU discovery, shared by ust and knet.

The behaviour follows libknet. Only replies to our own probes keep a link up or establish its MTU.
Packet formats, keys and sessions belong to the transports.
"""
