"""Corosync's libcpg, through ctypes."""

import ctypes as c
import select
import time
from typing import Final

_OK: Final = 1
_TRY_AGAIN: Final = 6
_AGREED: Final = 2
_DISPATCH_ALL: Final = 2


class Cpg:
    """Connections that count the messages that they receive."""

    def __init__(self) -> None:
        self._library = c.CDLL("libcpg.so.4")
        self._delivered = 0
        self._callback = c.CFUNCTYPE(None)(self._deliver)
        self._callbacks = (c.c_void_p * 2)(c.cast(self._callback, c.c_void_p), None)

    def _deliver(self) -> None:
        self._delivered += 1

    def call(self, name: str, *arguments: object) -> None:
        while (error := getattr(self._library, name)(*arguments)) == _TRY_AGAIN:
            time.sleep(0.001)
        assert error == _OK, (name, error)

    def join(self, name: bytes) -> c.c_uint64:
        self.call("cpg_initialize", c.byref(handle := c.c_uint64()), self._callbacks)
        self.call("cpg_join", handle, len(name).to_bytes(4, "little") + name.ljust(128, b"\0"))
        return handle

    def echo(self, handle: c.c_uint64, data: bytes, count: int = 1) -> None:
        """Send messages, and wait until they have come back."""
        self.call("cpg_fd_get", handle, c.byref(descriptor := c.c_int()))
        poll = select.poll()
        poll.register(descriptor.value, select.POLLIN)
        goal = self._delivered + count
        vector = (c.c_size_t * 2)(c.cast(data, c.c_void_p).value, len(data))
        for _ in range(count):
            self.call("cpg_mcast_joined", handle, _AGREED, vector, 1)
        while self._delivered < goal:
            assert poll.poll(60_000)
            self.call("cpg_dispatch", handle, _DISPATCH_ALL)
