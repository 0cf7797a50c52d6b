"""Codecs for libqb's local IPC: connection set-up and the messages of each Corosync service.

The layouts follow libqb's lib/ipc_int.h and Corosync's include/corosync/ipc_*.h. Decoders raise
only WireError, and encoders fill all padding with zeros. Transports and message semantics are
implemented elsewhere.

The records that the Corosync tools need are named tuples, because `dataclasses` is slow to import.
"""
