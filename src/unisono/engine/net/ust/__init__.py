"""UST, Unisono's secure transport, as a sans-I/O state machine.

It encrypts the ring's datagrams and manages sessions, keys and links. Links and path MTU discovery
follow libknet; sessions and their timers follow WireGuard. Unauthenticated data never reaches the
ring, invalid packets are counted and dropped, and a failed handshake never affects a working
session. The caller supplies the time and all randomness.
"""
