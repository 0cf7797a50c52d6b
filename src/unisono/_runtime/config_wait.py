"""Waiting for the configuration: a host that boots may get addresses and names after the daemon.

Interface:   `report_errors` and `await_configuration` before there is a loop, `await_addresses` in it.
Corosync:    corosync with knet, which starts and joins when the address is there.
Invariants:  what mends itself never ends the daemon; one line says what it waits for. The file is
             read again each time, so that a correction counts as well.
"""

import asyncio
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from unisono._base.config.diagnostics import ConfigErrors
from unisono._base.config.load import Loaded
from unisono._base.config.settings import Settings
from unisono._linux.notify import Notifier
from unisono._linux.process import ReadyPipe
from unisono._linux.sockets import is_bindable, socket_address
from unisono._runtime.readiness import STARTER_SECONDS_MAX

PAUSE_SECONDS: Final = 1.0
ADDRESS_ATTEMPTS_MAX: Final = 10
ADDRESS_PAUSE_SECONDS: Final = 0.1
Read = Callable[[], tuple[Loaded, str]]


def report_errors(name: str, error: ConfigErrors, notifier: Notifier) -> str:
    """Say once what is missing, to who started the daemon and to the service manager."""
    text = f"Waiting until this host is ready: {'; '.join(error.errors)}"
    sys.stderr.write(f"{name}: {text}\n")
    sys.stderr.flush()
    notifier.status(text)
    return text


def await_configuration(
    name: str, read: Read, text: str, ready: ReadyPipe | None
) -> tuple[Loaded, str]:
    """Read until nothing is missing any more. ConfigErrors when the file itself is at fault.

    `text` was told; `ready` leads to a starter, who is let go after a while.
    """
    began = time.monotonic()
    while True:
        time.sleep(PAUSE_SECONDS)
        waited = time.monotonic() - began
        try:
            loaded, file = read()
        except ConfigErrors as error:
            if not error.is_temporary:
                raise
        else:
            warning = f"Waited {waited:.0f} s for this host. {text}"
            return replace(loaded, warnings=[warning, *loaded.warnings]), file
        if ready is not None and waited >= STARTER_SECONDS_MAX:
            ready.report_status(0, f"{name}: running in the background. {text}")


async def await_addresses(settings: Settings, stopped: "asyncio.Future[int]") -> None:
    """Give an address that was configured a moment ago time to become usable; then go on anyway."""
    own = next(node for node in settings.nodes if node.node_id == settings.node_id)
    addresses = [socket_address(address, 0) for address in own.addresses if address]
    for _ in range(ADDRESS_ATTEMPTS_MAX):
        if stopped.done() or all(map(is_bindable, addresses)):
            return
        await asyncio.sleep(ADDRESS_PAUSE_SECONDS)
