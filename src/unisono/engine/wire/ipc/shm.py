"""Layouts of libqb's shared-memory ring buffers and of its socket transport's control file.

See `qb_ringbuffer_shared_s` in libqb's lib/ringbuffer_int.h and `ipc_us_control` in
lib/ipc_socket.c. The IPC transports define which side may write each field.
"""

from struct import Struct
from typing import Final

from unisono.engine.wire.ipc.qb import PATH_BYTES

SEMAPHORE_BYTES: Final = 32
"""The size of `sem_t` in 64-bit glibc."""
HEADER: Final = Struct(f"<III{PATH_BYTES}s{PATH_BYTES}si{SEMAPHORE_BYTES}si4x")
"""The ring buffer header.

Its fields are write_pt, read_pt, word_size, hdr_path, data_path, ref_count, the semaphore and the
user data word.
"""
HEADER_BYTES: Final = HEADER.size + 4
"""Size of the header file. libqb pads the struct to 8 bytes and then adds 4 bytes of user data."""
assert HEADER_BYTES == 8_252
WRITE_OFFSET: Final = 0
READ_OFFSET: Final = 4
REFERENCE_COUNT_OFFSET: Final = 8_204
SEMAPHORE_OFFSET: Final = 8_208
FLOW_OFFSET: Final = 8_240
"""Offset of the user data word, which the request ring uses for flow control."""

CHUNK: Final = Struct("<II")
"""The chunk header: payload length and magic number. The payload is padded to a whole word."""
COMMITTED: Final = 0xA1A1A1A1
CHUNK_MARGIN_BYTES: Final = 12
WORD: Final = Struct("<I")

CONTROL: Final = Struct("<6i")
"""The control file: a sent counter and a flow control word for requests, responses and events."""
assert CONTROL.size == 24
CONTROL_FLOW_OFFSET: Final = 4

FLOW_OPEN: Final = 0
FLOW_CLOSED: Final = 1
"""Flow control state in which the client may send nothing."""
FLOW_CRITICAL: Final = 2
"""Flow control state in which the client library rejects only CPG multicasts."""


def data_bytes(message_bytes_max: int, page_bytes: int) -> int:
    """Return the size of a ring buffer's data file, computed as libqb does."""
    wanted = message_bytes_max + CHUNK_MARGIN_BYTES + 1
    return (wanted + page_bytes - 1) // page_bytes * page_bytes
