"""Resource limits of the blackbox. Compare libqb's lib/log_blackbox.c and lib/ringbuffer.c."""

from typing import Final

from unisono._base.limits import KIB, MIB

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
