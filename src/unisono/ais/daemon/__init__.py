"""The unisono-aisd daemon, which provides the AIS services to local clients.

Clients connect to a Unix socket and speak the protocol of `unisono.ais.wire.stream`. They are
identified by their kernel credentials, and a misbehaving client affects only itself. The daemon
needs no privileges. Access to objects is decided in `unisono.ais.services`, not here.
"""
