"""Codecs for the service messages that daemons multicast on the ring.

CMAP, CFG, CPG and votequorum use the Totem group "a", and synchronisation uses "sync". Their
layouts follow the `req_exec_*` structs in Corosync's exec directory. Unisono's extensions use the
group "unisono".

Decoders raise only WireError, and encoders fill all padding with zeros.
"""
