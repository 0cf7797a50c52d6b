"""Cryptographic building blocks of the transports: key derivation, handshake and replay protection.

The primitives come from `cryptography`. This package only combines them, and the handshake follows
the design of WireGuard's. It performs no I/O and reads no clock or random source; callers supply
the entropy. Key material must never appear in an error message, a log event or a repr.
"""
