"""Connecting to a member on the running event loop."""

import asyncio
import socket
from collections.abc import Callable

from unisono._os.watched_socket import Socket, WatchedSocket
from unisono.replicated._client.remote.dial import (
    BaseDialer,
    PlainStream,
    Wait,
    dialer,
)


class Dialer(BaseDialer):
    """The `Dial` for real sockets."""

    _may_read_files = False

    async def __call__(
        self,
        address: str,
        turn: int = 0,
        *,
        renews: bool = False,
        on_accepted: Callable[[], object] = bool,
    ) -> Socket:
        """Connect to a member, and authenticate it."""
        if (simulated := dialer.get()) is not None:
            return await simulated(address)
        opened: list[socket.socket] = []
        steps = self.connect(address, turn, opened, renews=renews)
        try:
            while True:
                if (wait := next(steps)).is_accepted:
                    on_accepted()
                await _wait(wait)
        except StopIteration as stop:
            for refused in opened[:-1]:
                refused.close()
            return WatchedSocket(stop.value)
        except BaseException:
            for stream in opened:
                stream.close()
            raise


async def _wait(wait: Wait) -> None:
    if wait.stream is None:
        await asyncio.sleep(wait.seconds)
        return
    ready, watched = asyncio.Event(), WatchedSocket(PlainStream(wait.stream))
    watch = watched.watch_writable if wait.is_writing else watched.watch_readable
    watch(ready.set)
    try:
        await ready.wait()
    finally:
        watch(None)
