"""Resource limits of the daemon runtime, logging and the blackbox."""

from typing import Final

from unisono._base.limits import KIB, MIB

# -- transport and daemon (ours) -----------------------------------------------------------------
LOG_LINES_PER_EVENT: Final = 5
"""Lines that one log event may write within LOG_WINDOW_SECONDS; the others are counted."""
LOG_SUBJECTS_MAX: Final = 256
"""Nodes, links and settings of which such lines are counted each for itself; of more, together."""
LOG_TEXT_CHARACTERS_MAX: Final = 512
"""Longer text of one line is cut, as Corosync does."""
LOG_QUEUE_LINES_MAX: Final = 2_000
"""Lines that wait for one target; what comes beyond is counted, and told when it is empty again."""
LOG_ORDERS_MAX: Final = 64
"""Orders (reopen, change) that wait for one target beside its lines."""
LOG_FLUSH_SECONDS_MAX: Final = 1
"""Longest wait of a clean stop for targets that have lines to write."""

# -- blackbox (ours; libqb lib/log_blackbox.c, lib/ringbuffer.c) --------------------------
BLACKBOX_CELLS: Final = 104_448
"""Cells of 40 bytes in the recorder's ring, 4 MiB: as many log events, or fewer with texts."""
BLACKBOX_TEXT_BYTES_MAX: Final = 1_024
"""Bytes of text in one record; the rest is cut."""
BLACKBOX_NAME_BYTES_MAX: Final = 63
"""Bytes of a function's or subsystem's name in one record; the rest is cut."""
BLACKBOX_DUMPS_MAX: Final = 8
"""Dumps kept in one directory; the oldest is removed."""
BLACKBOX_DUMPS_BYTES_MAX: Final = 64 * MIB
"""Bytes of these dumps together; the newest is kept whatever it takes."""
BLACKBOX_FOR_LIBQB_BYTES_MAX: Final = 8 * MIB
"""A larger ring is not written for libqb's tools as well: that takes ten times its memory."""
BLACKBOX_REQUEST_SECONDS_MIN: Final = 1
"""Requests for a dump that come faster are refused."""
BLACKBOX_DAMAGES_MAX: Final = 100
"""Faults told about one damaged dump; the rest is counted."""
BLACKBOX_LAST_WORDS_BYTES: Final = 32 * KIB
"""Space behind the recorder's ring for what Python says of a fatal signal: 100 frames at most."""
BLACKBOX_LAST_LINES_MAX: Final = 256
"""Lines of these last words that a reader believes in; the rest is left out."""
LIBQB_DUMP_BYTES_MAX: Final = 256 * MIB
"""Largest dump of libqb that is read."""
LIBQB_MESSAGE_BYTES_MAX: Final = 512
"""QB_LOG_MAX_LEN, format and arguments together: qb-blackbox ends at a longer message."""
LIBQB_ENTRY_BYTES_MAX: Final = 64 * KIB
"""Largest entry that a reader believes in; libqb's own have at most some kilobytes."""
PRINTF_WIDTH_MAX: Final = 1_024
"""Widths and precisions in a dump's format strings: a damaged one cannot ask for gigabytes."""
