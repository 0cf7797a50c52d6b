"""UST/1 on the wire: the packets of the secure transport, and the records inside them.

Interface:   `header` (24 bytes before everything), `handshake` (HELLO, ANSWER, COOKIE), `records`
             (what a session carries), `pieces` (frames that are larger than a datagram).
Corosync:    none, this format is ours.
Invariants:  integers are big-endian; every length is checked before it is believed.
Must not:    keys, and whether anything is genuine: that is the caller's next question.
"""
