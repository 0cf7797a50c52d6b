"""Tests the sources of host fencing while the hosts are up, before a failure depends on them."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from unisono._linux.fencing_sources import FenceAgents, Source

INTERVAL_SECONDS: Final = 300.0
RETRY_SECONDS: Final = 30.0
"""Interval between tests after a failure."""
POLL_SECONDS: Final = 1.0
ALIVE_SECONDS: Final = 30.0
"""How long a host must outlast a report that it is off, for that report to count as wrong."""


class Peer(NamedTuple):
    """Another host. `is_present` is True only if it is known to be running."""

    name: str
    is_present: bool


class SourceCheck:
    """Asks each source about each other host, and logs and counts the failures."""

    def __init__(
        self,
        sources: Sequence[Source],
        hosts: Callable[[], Mapping[int, Peer]],
        log: Callable[[str], None],
    ) -> None:
        """Create the check. `hosts` returns the other hosts, by node ID."""
        self._sources = sources
        self._hosts = hosts
        self._log = log
        self._errors: dict[tuple[str, int], str] = {}

    def status(self) -> dict[str, bool]:
        """Return whether each source passed its latest test for every host."""
        failing = {name for name, _ in self._errors}
        return {source.name: source.name not in failing for source in self._sources}

    async def run(self) -> None:
        """Test the sources regularly, and whenever the hosts change, until cancelled."""
        loop = asyncio.get_running_loop()
        while self._sources:
            hosts = self._hosts()
            errors = {
                (source.name, node): error
                for source in self._sources
                for node, (name, _) in hosts.items()
                if (error := await self._test(source, name, node))
            }
            for (name, node), error in sorted(errors.items() - self._errors.items()):
                self._log(f"{name} could not confirm a fencing of {hosts[node].name}: {error}")
            self._errors = errors
            deadline = loop.time() + (RETRY_SECONDS if errors else INTERVAL_SECONDS)
            while loop.time() < deadline and self._hosts() == hosts:
                await asyncio.sleep(POLL_SECONDS)

    async def _test(self, source: Source, name: str, node: int) -> str:
        try:
            fenced = await source.find_last(name, node)
        except (OSError, RuntimeError) as reason:  # on Python 3.11, a subprocess needs a thread
            return str(reason)
        if fenced is None or not isinstance(source, FenceAgents):
            return ""
        for _ in range(round(ALIVE_SECONDS / POLL_SECONDS)):
            await asyncio.sleep(POLL_SECONDS)
            if self._hosts().get(node) != Peer(name, True):
                return ""
        return "it reports the running host as off: check its address and plug"
