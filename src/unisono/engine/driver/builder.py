"""Assembly of the components that the daemon and an embedded member have in common.

This corresponds to the initialisation in Corosync's exec/main.c. The caller adds whatever is
specific to its host process: client servers, persistent state, logging and effect handlers.
"""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING

from unisono._base.ids import NodeId
from unisono._base.log_events import Log, LogEvent
from unisono._os.linux.process import run_delay_ns
from unisono.engine.config.changes import ReadConfiguration
from unisono.engine.config.settings import NodeSettings, Settings
from unisono.engine.core import NodeCore
from unisono.engine.diagnosis import Reading
from unisono.engine.driver.config_reloader import ConfigReloader, Load, no_config_file
from unisono.engine.driver.driver import LocalClients, NodeDriver
from unisono.engine.driver.network import Network
from unisono.engine.driver.observer_driver import ObserverDriver
from unisono.engine.ipc.server import process_name
from unisono.engine.services import ServiceManager
from unisono.engine.totem import Totem

if TYPE_CHECKING:
    from unisono.engine.status import DaemonStatus, Status


@dataclass(frozen=True, slots=True)
class NodeComponents:
    """The connected components of one ring member."""

    totem: Totem
    services: MemberServices
    core: NodeCore
    driver: NodeDriver
    network: Network
    reloader: ConfigReloader


def build_node(
    get_settings: Callable[[], Settings],
    clients: LocalClients,
    *,
    observer: ObserverDriver,
    ring_seq: int,
    get_status: Callable[[], DaemonStatus],
    on_log: Callable[[Log], None],
    on_failure: Callable[[Exception], None],
    clock: Callable[[], int],
    reserved: int | None = None,
    highest_expected_votes: int = 0,
    has_external_clients: bool = True,
    config_file: Path = Path(),
    load: Load = no_config_file,
) -> NodeComponents:
    """Create and connect a member's components in the running loop, without opening sockets.

    Args:
        get_settings: Returns the settings currently in effect.
        clients: The member's local clients.
        observer: The recorder of incidents. `on_log` must include its `tap`.
        ring_seq: The initial ring sequence, which must exceed that of all earlier incarnations.
        get_status: Returns the host process's section of the status report.
        on_log: Called with each log event.
        on_failure: Called with an unexpected exception, after which the member must be closed.
        clock: Returns the monotonic time in nanoseconds.
        reserved: The ring sequence reservation on disk, or None if the member stores none.
        highest_expected_votes: The value stored by `expected_votes_tracking`, or 0.
        has_external_clients: Whether the clients run in other processes.
        config_file: The file that the settings came from, which may contain a key.
        load: Reads the configuration again.
    """
    settings = get_settings()
    loop = asyncio.get_running_loop()
    secure = settings.transport.secure
    is_dynamic = secure is not None and secure.accepts_unlisted
    totem = Totem(
        settings.ring,
        settings.node_id,
        ring_seq,
        reserved=reserved,
        known=None if is_dynamic else [node.node_id for node in settings.nodes],
        list_nodes=lambda: (node.node_id for node in get_settings().nodes),
        jitter=random.random(),
    )
    service_settings = _with_placeholder_nodes(settings) if is_dynamic else settings
    services = MemberServices(service_settings, get_settings, get_status, highest_expected_votes)
    core = NodeCore(
        totem, services, queues=clients.clients.connections.values, process_name=process_name
    )
    driver = NodeDriver(
        core,
        clients,
        has_external_clients=has_external_clients,
        on_log=on_log,
        on_failure=on_failure,
        clock=clock,
        loop=loop,
    )
    network = Network(
        driver,
        clients,
        config_file=config_file,
        load=load,
        on_log=on_log,
        on_failure=on_failure,
        clock=clock,
        loop=loop,
    )
    network.on_control.append(observer.on_control)
    observer.send = network.send_control
    observer.read = lambda: _take_reading(get_settings(), totem, network, core)
    services.provide_diagnosis(observer.status, observer.pause_counts)
    services.cfg.link_states = network.link_states
    reloader = ConfigReloader(
        network.load,
        get_settings,
        driver.submit,
        members=lambda: totem.members,
        warn=lambda text: on_log(Log(LogEvent.CONFIG_WARNING, text=text)),
        loop=loop,
    )
    driver.register_handler(reloader.read, ReadConfiguration)
    return NodeComponents(totem, services, core, driver, network, reloader)


class MemberServices(ServiceManager):
    """A service manager whose status report includes a section about the host process."""

    __slots__ = ("_get_settings", "_get_status")

    def __init__(
        self,
        settings: Settings,
        get_settings: Callable[[], Settings],
        get_status: Callable[[], DaemonStatus],
        highest_expected: int = 0,
    ) -> None:
        """Create the services.

        `get_settings` returns the current settings with the real node list, and `get_status` the
        "daemon" section of the status report.
        """
        super().__init__(settings, owner=os.geteuid(), highest_expected=highest_expected)
        self._get_settings = get_settings
        self._get_status = get_status

    def status(self) -> Status:
        """Return the JSON-serialisable report that `unisono status` displays."""
        settings, status = self._get_settings(), super().status()
        names = {str(node.node_id): node.label for node in settings.nodes}
        if settings.transport.secure and settings.transport.secure.accepts_unlisted:
            # The services of an embedded member count votes in a list of placeholders.
            status["nodes"] = sorted(node.node_id for node in settings.nodes)
        return {**status, "names": names, "daemon": self._get_status()}


def _take_reading(settings: Settings, totem: Totem, network: Network, core: NodeCore) -> Reading:
    flooder = core.fair_queue.find_flooder()
    return Reading(
        [node.node_id for node in settings.nodes],
        network.status(),
        totem.counters["messages_sent"] + totem.counters["messages_received"],
        settings.config_version,
        "" if flooder is None else core.readers.describe(flooder),
        totem.counters["requested"],
        run_delay_ns(),
    )


def _with_placeholder_nodes(settings: Settings) -> Settings:
    """Replace the node list with one anonymous entry per expected vote.

    The services need identical settings on all members. With dynamic membership, only the number of
    members is the same everywhere.
    """
    node_ids = range(1, settings.quorum.expected_votes + 1)
    nodes = tuple(NodeSettings(NodeId(node_id), "", ()) for node_id in node_ids)
    return replace(settings, nodes=nodes)
