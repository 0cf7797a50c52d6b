"""Closing a socket or a file from an event loop, which must not wait for a disk that hangs."""

import asyncio
from collections.abc import Callable


async def close_in_thread(close: Callable[[], object]) -> None:
    """Call `close` in a worker thread, even if the caller is cancelled meanwhile.

    `asyncio.to_thread` would drop a call that no thread has started yet, and leak the descriptor.
    """
    try:
        closing = asyncio.get_running_loop().run_in_executor(None, close)
    except RuntimeError:  # the interpreter is exiting, and starts no more threads
        close()
    else:
        await asyncio.shield(closing)
