"""Crypto: keys, seals, handshakes and windows of the transports, as pure computations.

Interface:   bytes in, bytes out; entropy and time come in as arguments.
See also:    libknet's crypto modules (packet_seal); WireGuard for the handshake's shape.
Invariants:  primitives come from `cryptography` and the standard library; only their composition is
             ours, and the handshake stands in one file.
Must not:    I/O, clocks, randomness; key bytes in an error, a log event or a repr.
"""
