"""Retries for the addresses that did not resolve when the configuration was read.

A node runs without such a link until a lookup succeeds. The settings are then derived again from
the running configuration, so that the new address passes the usual validation.
"""

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from unisono._os.blocking_calls import BlockingCalls
from unisono.engine.config.settings import Settings
from unisono.engine.driver.peer_resolver import Resolve, look_up

RETRY_INTERVAL_SECONDS: Final = 3.0


async def retry_unresolved_names(
    settings: Callable[[], Settings],
    on_resolvable: Callable[[], None],
    *,
    resolve: Resolve = look_up,
    interval_seconds: float = RETRY_INTERVAL_SECONDS,
) -> None:
    """Call `on_resolvable` whenever an unresolved name resolves, and return once none is left."""
    calls = BlockingCalls("look-up", 1)
    try:
        while names := _unresolved_names(settings()):
            await asyncio.sleep(interval_seconds)
            for name in names:
                with suppress(OSError, UnicodeError):
                    await calls.run(resolve, name, socket.AF_UNSPEC)
                    on_resolvable()
    finally:
        calls.close()


def _unresolved_names(settings: Settings) -> list[str]:
    return [node.names[link] for node in settings.nodes for link in node.unresolved_links]
