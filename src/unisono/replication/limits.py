"""Limits of the replicated log and of sealed groups."""

from typing import Final

from unisono._base.limits import MIB

SEALED_AUTH_TIMEOUT_SECONDS: Final = 1.0
"""The time that the members of a sealed group have to authenticate.

Each group change in the meantime grants half of this time.
"""
SEALED_NONCES_MAX: Final = 4
"""The maximum number of nonces accepted per member during authentication.

Besides its current nonce, a member may have sent some before it lost its ring daemon. Each nonce
forces all members to authenticate again.
"""
SEALED_HELLO_BYTES_MAX: Final = 64
"""How much is kept of a member's unauthenticated hello: enough for its versions and release."""


OPERATIONS_BYTES_MAX: Final = 4 * MIB
"""Maximum total size of one replica's pending operations. Further writers wait."""
READ_ROUNDS_MAX: Final = 64
"""Maximum number of one replica's rounds of reads in flight. Further reads share the next one."""
READS_MAX: Final = 65_536
"""Maximum number of one replica's reads that wait for a round. Further readers wait."""
SESSIONS_MAX: Final = 1_024
"""Number of clients whose last request is remembered. The longest absent is discarded."""
