"""Codecs for the wire formats that the daemon and its clients share.

`service` covers messages between daemons, `ipc` covers libqb's local IPC, and `stream_protocol`
covers Unisono's own client protocol. Whatever the input, a decoder raises no exception other than
WireError. Codecs contain no protocol logic or policy.
"""
