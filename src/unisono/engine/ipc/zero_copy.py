"""Support for libcpg's zero-copy buffers, which hold a message in a file until it is sent.

This implements the CPG requests ZC_ALLOC, ZC_FREE and ZC_EXECUTE; see zcb_alloc in Corosync's
exec/cpg.c and cpg_zcb_alloc in lib/cpg.c. Corosync removed the feature after 3.1.10.

Only a file directly in /dev/shm that has libcpg's name format and belongs to the client's user is
accepted. It is unlinked immediately, even if the request then fails. It is read rather than mapped,
so a client that truncates it merely gets an error. Buffer tokens are valid for one client only.
"""

import os
import re
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

from unisono._base.errors import CsError, WireError
from unisono.engine.ipc.budget import DescriptorBudget
from unisono.engine.ipc.directory import SHARED_MEMORY
from unisono.engine.limits import ZERO_COPY_BUFFERS_MAX
from unisono.engine.wire.ipc import cpg
from unisono.engine.wire.ipc.qb import encode_status

_FILE: Final = re.compile(rf"{SHARED_MEMORY}/corosync_zerocopy-[A-Za-z0-9]{{6}}")
_REPLY: Final = 0
"""Message ID of the replies to ZC_ALLOC and ZC_FREE. libcpg ignores it."""
_OPEN: Final = os.O_RDWR | os.O_NOFOLLOW | os.O_CLOEXEC | os.O_NONBLOCK


class ZeroCopyBuffers:
    """The zero-copy buffers of one client."""

    __slots__ = ("_budget", "_files", "_uid")

    def __init__(self, uid: int, budget: DescriptorBudget) -> None:
        self._uid = uid
        self._budget = budget
        self._files: dict[int, int] = {}
        """Open file descriptors by buffer token."""

    def allocate(self, message: memoryview) -> bytes:
        """Handle ZC_ALLOC and return the reply. Raises WireError if the request is malformed."""
        map_bytes, path = cpg.decode_zc_alloc(message)
        error = CsError.INVALID_PARAM
        name = path.decode("ascii", "replace")
        if _FILE.fullmatch(name):
            with suppress(OSError):
                error = self._claim_file(name, map_bytes)
        return encode_status(_REPLY, error)

    def _claim_file(self, path: str, map_bytes: int) -> CsError:
        descriptor = os.open(path, _OPEN)
        token = 0
        try:
            file_stat = os.fstat(descriptor)
            if not stat.S_ISREG(file_stat.st_mode) or file_stat.st_uid != self._uid:
                return CsError.ACCESS
            Path(path).unlink()
            if file_stat.st_size != map_bytes or map_bytes < cpg.ZC_MESSAGE_OFFSET:
                return CsError.INVALID_PARAM
            is_full = len(self._files) >= ZERO_COPY_BUFFERS_MAX
            if is_full or not self._budget.acquire(self._uid, 1):
                return CsError.NO_RESOURCES
            token = int.from_bytes(os.urandom(8)) >> 1 | 1
            self._files[token] = descriptor
            os.pwrite(descriptor, token.to_bytes(8, "little"), cpg.ZC_TOKEN_OFFSET)
            return CsError.OK
        finally:
            if token not in self._files:
                os.close(descriptor)

    def free(self, message: memoryview) -> bytes:
        """Handle ZC_FREE and return the reply. Raises WireError if the request is malformed."""
        is_known = self._close(cpg.decode_zc_free(message))
        return encode_status(_REPLY, CsError.OK if is_known else CsError.NOT_EXIST)

    def read(self, message: memoryview) -> bytes:
        """Convert a ZC_EXECUTE request into one that contains the buffer's current message.

        Raises:
            WireError: If the buffer is unknown or its message is incomplete.
        """
        descriptor = self._files.get(cpg.decode_zc_execute(message))
        if descriptor is None:
            raise WireError("ZC_EXECUTE refers to an unknown zero-copy buffer")
        header = os.pread(descriptor, cpg.MCAST_HEADER_BYTES, cpg.ZC_MESSAGE_OFFSET)
        guarantee, payload_bytes = cpg.decode_zc_header(header)
        offset = cpg.ZC_MESSAGE_OFFSET + cpg.MCAST_HEADER_BYTES
        payload = os.pread(descriptor, payload_bytes, offset)
        if len(payload) != payload_bytes:
            raise WireError(
                f"truncated zero-copy buffer: got {len(payload)} bytes, expected {payload_bytes}"
            )
        return cpg.encode_zc_send(payload, guarantee)

    def close(self) -> None:
        """Release all buffers."""
        for token in list(self._files):
            self._close(token)

    def _close(self, token: int) -> bool:
        descriptor = self._files.pop(token, None)
        if descriptor is None:
            return False
        with suppress(OSError):
            os.close(descriptor)
        self._budget.release(self._uid, 1)
        return True
