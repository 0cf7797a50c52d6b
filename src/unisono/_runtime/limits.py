"""Resource limits of the daemon runtime, logging and the blackbox."""

from typing import Final

from unisono._base.limits import KIB, MIB

# -- logging (specific to Unisono) ----------------------------------------------------------------
LOG_LINES_PER_EVENT: Final = 5
"""Maximum lines per log event within LOG_WINDOW_SECONDS. Further lines are only counted."""
LOG_SUBJECTS_MAX: Final = 256
"""Maximum number of nodes, links and settings with their own rate limit; the rest share one."""
LOG_TEXT_CHARACTERS_MAX: Final = 512
"""Maximum length of a log message. Longer ones are truncated, as in Corosync."""
LOG_QUEUE_LINES_MAX: Final = 2_000
"""Maximum lines queued per target. Further lines are dropped, and their number is logged later."""
LOG_COMMANDS_MAX: Final = 64
"""Extra queue slots per target for commands such as reopening or reconfiguring."""
LOG_FLUSH_SECONDS_MAX: Final = 1
"""Maximum time that a clean shutdown waits for queued lines to be written."""

# -- blackbox (compare libqb's lib/log_blackbox.c and lib/ringbuffer.c) ---------------------------
BLACKBOX_CELLS: Final = 104_448
"""Default number of 40-byte cells in the ring buffer (4 MiB). An event without text takes one."""
BLACKBOX_TEXT_BYTES_MAX: Final = 1_024
"""Maximum size of a record's text. Longer text is truncated."""
BLACKBOX_NAME_BYTES_MAX: Final = 63
"""Maximum size of a record's function or subsystem name. Longer names are truncated."""
BLACKBOX_DUMPS_MAX: Final = 8
"""Maximum number of dumps kept in a directory. The oldest are removed first."""
BLACKBOX_DUMPS_BYTES_MAX: Final = 64 * MIB
"""Maximum total size of the dumps in a directory. The newest is kept regardless of its size."""
BLACKBOX_FOR_LIBQB_BYTES_MAX: Final = 8 * MIB
"""Largest dump that is also converted to libqb's format, which takes ten times its size in RAM."""
BLACKBOX_REQUEST_SECONDS_MIN: Final = 1
"""Minimum interval between dump requests."""
BLACKBOX_INCIDENT_SECONDS: Final = 60
"""The time that is saved before and after a loss of the token or of quorum."""
BLACKBOX_STALL_SECONDS: Final = 2
"""The time without a heartbeat from the daemon after which its dumper writes a save."""
BLACKBOX_SAVE_BYTES_MAX: Final = 512 * KIB
"""Maximum size of a save. Its oldest entries are dropped to fit."""
BLACKBOX_DEFECTS_MAX: Final = 100
"""Maximum number of defects listed for a damaged dump. The rest are only counted."""
FAULT_REPORT_BYTES: Final = 32 * KIB
"""Space after the ring buffer for faulthandler's report, which has at most 100 frames."""
FAULT_REPORT_LINES_MAX: Final = 256
"""Maximum number of lines read from a fault report."""
LIBQB_DUMP_BYTES_MAX: Final = 256 * MIB
"""Maximum size of a libqb dump."""
LIBQB_MESSAGE_BYTES_MAX: Final = 512
"""libqb's QB_LOG_MAX_LEN, covering format and arguments. qb-blackbox stops at a longer message."""
LIBQB_ENTRY_BYTES_MAX: Final = 64 * KIB
"""Maximum size of an entry in a libqb dump. Genuine entries are a few kilobytes at most."""
PRINTF_WIDTH_MAX: Final = 1_024
"""Maximum printf width or precision, so that a corrupt dump cannot allocate gigabytes."""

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
