"""The rule of every listener: an unexpected exception ends only the connection that it occurs in.

The exception goes to the event loop's exception handler, as it does for asyncio's own transports.
`PEER_KEY` tells a daemon to log it and carry on, whereas tests and simulations still fail.

A ring, a log or a replicated state may be inconsistent after an exception, and must not carry on.
Its driver therefore catches the exception first and stops, even during a client's request.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final
from weakref import WeakKeyDictionary

from unisono._base.log_events import Log, LogEvent
from unisono._base.rate_limit import RateLimit

PEER_KEY: Final = "unisono_peer"
"""The key of the peer's name in the context that the exception handler receives."""
_limits: Final[WeakKeyDictionary[asyncio.AbstractEventLoop, RateLimit]] = WeakKeyDictionary()


class PeerGuard:
    """A context manager that logs any exception, subject to a rate limit, instead of raising it.

    Args:
        peer: Its `str` is the peer's address, or its pid and uid.
        close: Called after an exception. The block may have closed the connection already. It is
            not needed for a datagram, or if the connection is closed after the block in any case.
    """

    def __init__(self, peer: object, close: Callable[[], object] | None = None) -> None:
        self._peer, self._close = peer, close

    def __enter__(self) -> None:
        pass

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> bool:
        if isinstance(error, Exception):
            self.on_error(error)
        return isinstance(error, Exception)

    def on_error(self, error: Exception) -> None:
        """Log an exception and close the connection."""
        loop, peer = asyncio.get_running_loop(), str(self._peer)
        limit = _limits.setdefault(loop, RateLimit(time.monotonic))
        if (suppressed := limit.admit(Log(LogEvent.CLIENT_GONE))) is not None:
            note = f" (suppressed {suppressed} similar messages)" if suppressed else ""
            text = f"Internal error while serving {peer}{note}"
            loop.call_exception_handler({"message": text, "exception": error, PEER_KEY: peer})
        if self._close is not None:
            self._close()
