"""Imports that would otherwise happen on first use, while the ring depends on the event loop.

An import reads files and can take hundreds of milliseconds, which is enough for the other members
to exclude this one.
"""

import sys
from contextlib import suppress
from importlib import import_module
from typing import Final

from unisono._os.blocking_calls import BlockingCalls, TooManyCalls

RING_MODULES: Final = ("unisono.engine.driver.secure_network",)
MEMBER_MODULES: Final = ("unisono.store.server.founding", "unisono.store.server.gateway.local")
"""The modules of a member of the store."""
GATEWAY_MODULES: Final = ("unisono.store.server.gateway.listeners",)
METRICS_MODULES: Final = (
    "unisono._daemon.exposition",
    "unisono.store.metrics",
)


async def preload(*modules: str) -> None:
    """Import modules in a worker thread. Failures are left for the real import to report."""
    if all(module in sys.modules for module in modules):
        return
    calls = BlockingCalls("unisono-import", 1)
    try:
        with suppress(ImportError, TooManyCalls):
            for module in modules:
                await calls.run(import_module, module)
    finally:
        calls.close()
