"""Fixtures that run real daemons on loopback, in this process (`Ring`) or another (`host`)."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import unisono.cli.main  # preloaded, so that forked programs need not import it
import unisono.engine.daemon.main  # noqa: F401  likewise
from tests.rigs.processes.daemons import DaemonInstance
from tests.support import forked
from tests.support.loopback import LOOP
from unisono._base.config.log_settings import LoggingSettings
from unisono._base.ids import MS, NodeId
from unisono._base.log_events import Log, LogEvent
from unisono._daemon.instance import Instance
from unisono._daemon.logs import DaemonLog
from unisono.engine.config.load import LoadedConfig
from unisono.engine.config.load import load as load_configuration
from unisono.engine.config.settings import (
    UDPU,
    NodeSettings,
    RingSettings,
    Settings,
    TransportSettings,
)
from unisono.engine.daemon.node import Node
from unisono.engine.driver import config_reloader
from unisono.engine.driver.config_reloader import Load, no_config_file
from unisono.engine.net.links import link
from unisono.engine.net.ust import peer

PORT = 26405
SECONDS_MAX = 40
SHORT = RingSettings(
    token_timeout_ns=3000 * MS,
    token_retransmit_ns=238 * MS,
    hold_ns=180 * MS,
    start_delay_ns=MS,
    join_ns=10 * MS,
    merge_ns=20 * MS,
    consensus_ns=3600 * MS,
)
LONG_TIMEOUTS = replace(SHORT, token_timeout_ns=60_000 * MS, consensus_ns=72_000 * MS)
"""Settings whose timeouts never expire during a test."""


@pytest.fixture(autouse=True)
def short_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten delays below what the configuration allows. Forked daemons inherit this."""

    def load_with_short_delays(*arguments: Any, **options: Any) -> LoadedConfig:
        loaded = load_configuration(*arguments, **options)
        ring = replace(loaded.settings.ring, start_delay_ns=MS, join_ns=5 * MS)
        return replace(loaded, settings=replace(loaded.settings, ring=ring))

    monkeypatch.setattr(config_reloader, "load", load_with_short_delays)
    monkeypatch.setattr(peer, "HELLO_RETRY_NS_MIN", 10 * MS)
    monkeypatch.setattr(link, "FAST_PING_NS", 5 * MS)


class ObservedNode(Node):
    """A node that records its log events, so that tests can wait for them."""

    __slots__ = ("log_events", "marked")

    def __init__(
        self, settings: Settings, instance: Instance, log: DaemonLog, load: Load = no_config_file
    ) -> None:
        self.log_events: list[Log] = []
        self.marked = asyncio.Event()
        super().__init__(settings, instance, log, load=load, listener=self._record_event)

    def _record_event(self, marked: Log) -> None:
        self.log_events.append(marked)
        self.marked.set()

    async def until(self, condition: Callable[[], bool]) -> None:
        async with asyncio.timeout(SECONDS_MAX):
            while not condition():
                self.marked.clear()
                await self.marked.wait()

    def texts(self, event: LogEvent) -> list[str]:
        return [marked.text for marked in self.log_events if marked.event is event]


class Ring:
    """In-process nodes of one ring on LOOP.0.x, each with its own instance directory."""

    def __init__(self, directory: Path, size: int) -> None:
        self.directory = directory
        self.size = size
        self.nodes: dict[int, ObservedNode] = {}
        self.files: dict[int, Callable[[Settings], Settings]] = {}
        """For each node, a function that turns its initial settings into those that it reloads."""

    def read(self, node: int) -> LoadedConfig:
        edit = self.files.get(node, lambda settings: settings)
        return LoadedConfig(edit(self.settings(node)), [])

    def settings(self, node: int) -> Settings:
        nodes = tuple(
            NodeSettings(NodeId(number), f"n{number}", (f"{LOOP}.0.{number}",))
            for number in range(1, self.size + 1)
        )
        return Settings(
            node_id=NodeId(node),
            nodes=nodes,
            transport=TransportSettings(UDPU, f"{LOOP}.0.{node}", port=PORT),
            ring=SHORT,
            logging=LoggingSettings(to_stderr=False, to_syslog=False),
        )

    def path(self, node: int) -> Path:
        return self.directory / f"n{node}"

    def make(self, node: int, **changes: object) -> ObservedNode:
        settings = replace(self.settings(node), **changes)
        instance = Instance(self.path(node))
        instance.prepare()
        created = self.nodes[node] = ObservedNode(
            settings, instance, DaemonLog(settings.logging), lambda _written: self.read(node)
        )
        return created

    def start(self, *numbers: int, **changes: object) -> None:
        for number in numbers:
            self.make(number, **changes).start()

    async def until(self, condition: Callable[[], object]) -> None:
        """Poll for a condition that no log event announces."""
        async with asyncio.timeout(SECONDS_MAX):
            while not condition():
                await asyncio.sleep(0.001)

    async def until_agreed(self, *members: int) -> None:
        """Wait until exactly these nodes form a ring and serve clients."""
        wanted = f"Members[{len(members)}]: {' '.join(map(str, members))}"
        for number in members:
            node = self.nodes[number]
            await node.until(
                lambda node=node: (
                    node.texts(LogEvent.MEMBERS_AGREED)[-1:] == [wanted]
                    and not node.status_report()["clients_paused"]
                )
            )

    def close(self) -> None:
        for node in self.nodes.values():
            node.close()
            node._log.close()


@pytest.fixture
async def ring(tmp_path: Path) -> AsyncIterator[Ring]:
    created = Ring(tmp_path, 3)
    yield created
    created.close()


CONFIG = f"""\
totem {{
    version: 2
    transport: udpu
    token: 1000
    interface {{
        linknumber: 0
        mcastport: 26415
    }}
}}
nodelist {{
    node {{
        nodeid: 1
        ring0_addr: {LOOP}.1.1
    }}
    node {{
        nodeid: 2
        ring0_addr: {LOOP}.1.2
    }}
}}
system {{
    sched_rr: no
    priority: -15
}}
logging {{
    to_syslog: no
}}
"""


@pytest.fixture
def host(tmp_path: Path) -> Iterator[DaemonInstance]:
    """Provide a host without a blackbox, whose crash dumper would cost an interpreter start."""
    off = "    to_syslog: no\n    blackbox: off\n"
    with DaemonInstance(tmp_path, CONFIG.replace("    to_syslog: no\n", off)) as host:
        yield host


async def run_cli(*arguments: str) -> tuple[int, str, str]:
    """Run the `unisono` command and return its exit status, stdout and stderr."""
    result = await asyncio.to_thread(
        forked.run, "-m", "unisono.cli.main", *arguments, timeout=SECONDS_MAX
    )
    return result.returncode, result.stdout, result.stderr
