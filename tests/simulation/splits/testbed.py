"""A cluster on any transport whose daemons start from, and reload, their configuration files."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any, cast

from tests.simulation.campaign_cluster import CampaignCluster, SecureCampaignCluster
from tests.simulation.checkers.splits import PauseChanged
from tests.simulation.knet_cluster import KnetCluster
from tests.simulation.knet_node import KnetNode, KnetOptions
from tests.simulation.splits.clients import QuorumIpc
from tests.simulation.splits.plan import DEVICE, File
from unisono._base.ids import SECOND, NodeId
from unisono.engine.config.changes import (
    ConfigurationRead,
    ReadConfiguration,
    SettingsChanged,
    compare,
)
from unisono.engine.config.settings import RingSettings, Settings
from unisono.engine.daemon.node import DEPARTURE_SECONDS
from unisono.engine.net.links import events
from unisono.engine.net.links.link_config import make_link_config
from unisono.engine.services import ServiceManager
from unisono.engine.totem import Reconfigure
from unisono.testing.simulator.checkers import Checker
from unisono.testing.simulator.hardware import ConfigurationFile
from unisono.testing.simulator.linked_cluster import LinkedNode
from unisono.testing.simulator.network import NetworkOptions
from unisono.testing.simulator.node import SimulatedNode
from unisono.testing.simulator.secure_cluster import SecureNode, SecureOptions


class _HostFile(ConfigurationFile):
    """The file of one host."""

    settings: Settings
    reads = 0

    def lists(self, node: NodeId) -> bool:
        return any(entry.node_id == node for entry in self.settings.nodes)

    def read(self, effect: ReadConfiguration, running: Settings) -> ConfigurationRead:
        self.reads += 1
        if self.is_broken:
            return super().read(effect, running)
        if not self.lists(running.node_id):
            return ConfigurationRead(effect.ticket, None, ("not in the nodelist",), True)
        own = replace(self.settings, node_id=running.node_id)
        return ConfigurationRead(effect.ticket, compare(running, own))


class _Node(SimulatedNode):
    """A node that applies a reload to its nodelist and transport too, as the daemon does."""

    _applied: Settings
    loaded: Settings | None

    def boot(self, settings: Settings) -> None:
        self._use(settings)
        self.start()

    def pause(self, *, clock_too: bool = False) -> None:
        super().pause(clock_too=clock_too)
        self.world.trace.emit(PauseChanged(self._now, self.node, self.paused, clock_too))

    def resume(self) -> None:
        self.world.trace.emit(PauseChanged(self._now, self.node, is_paused=False))
        super().resume()

    def _use(self, settings: Settings) -> None:
        self._applied = self.loaded = settings
        self.settings, self.known = settings.ring, tuple(node.node_id for node in settings.nodes)

    def _settings_changed(self, effect: SettingsChanged) -> None:
        settings = effect.changes.settings
        listed = {node.node_id for node in settings.nodes}
        departing = tuple(node for node in self._applied.nodes if node.node_id not in listed)
        self._use(replace(settings, nodes=settings.nodes + departing))
        super()._settings_changed(effect)
        self._reconfigure_transport()
        if departing:
            self.world.scheduler.after(int(DEPARTURE_SECONDS * SECOND), self._drop_removed_nodes)

    def _drop_removed_nodes(self) -> None:
        assert isinstance(self.services, ServiceManager)
        self._use(self.services.settings)
        self.submit(Reconfigure(self.settings, self.known))
        self._reconfigure_transport()

    def _reconfigure_transport(self) -> None:
        if isinstance(self, LinkedNode):
            self.submit_to_transport(events.Reconfigure(make_link_config(self._applied)))


class _SecureNode(_Node, SecureNode):
    pass


class _KnetNode(_Node, KnetNode):
    def _extra_handlers(self) -> dict[type, Any]:
        """Ignore the steps of a key change. The loader has not read the key."""
        return dict.fromkeys(super()._extra_handlers(), self._ignore)


class Testbed(CampaignCluster):
    """The hosts of all nodes that a plan ever lists. Create it with `create_testbed`."""

    def __init__(
        self, seed: int, files: Sequence[File], checkers: Iterable[Checker], **arguments: Any
    ) -> None:
        nodes = max((file.nodes for file in files), key=len)
        self.files = {node: _HostFile() for node in nodes}
        self.write(files[0])
        super().__init__(
            nodes,
            seed=str(seed),
            settings=self.settings,
            options=NetworkOptions(),
            checkers=checkers,
            create_services=self._services,
            **arguments,
        )
        self.ipc = {node: QuorumIpc(host) for node, host in self.nodes.items()}
        for node, host in self.nodes.items():
            self.files[node].transport, host.file = host.file.transport, self.files[node]

    def _services(self, node: NodeId, _ring: RingSettings) -> ServiceManager:
        # The constructor also asks for the services of the nodes that are not listed yet.
        file = self.files[node]
        return ServiceManager(
            replace(file.settings, node_id=node) if file.lists(node) else file.settings
        )

    def write(self, file: File) -> None:
        """Replace the file on every host."""
        self.file = file
        self.loaded = file.deployment.settings(file.nodes)
        self.settings = self.loaded.ring
        for each in self.files.values():
            each.settings = self.loaded

    def start(self, node: NodeId, **_options: Any) -> None:
        """Start a node's daemon and its clients, if its file is valid and lists it."""
        file = self.files[node]
        if file.lists(node) and not (file.is_broken or self.nodes[node].running):
            cast("_Node", self.nodes[node]).boot(replace(file.settings, node_id=node))
            cast("QuorumIpc", self.ipc[node]).connect(
                has_device=DEVICE in self.file.deployment.quorum
            )


class _Secure(Testbed, SecureCampaignCluster):
    node_class = _SecureNode


class _Knet(Testbed, KnetCluster):
    node_class = _KnetNode


class _Udpu(Testbed):
    def _create_node(
        self, node: NodeId, settings: RingSettings, previous_incarnations: int = 0
    ) -> _Node:
        return _Node(node, self.world, settings, self._create_services)


def create_testbed(seed: int, files: Sequence[File], checkers: Iterable[Checker]) -> Testbed:
    """Create a cluster that has the first of `files`, without starting its daemons."""
    deployment = files[0].deployment
    if deployment.transport == "knet":
        return _Knet(seed, files, checkers, knet_options=KnetOptions(deployment.links))
    if deployment.transport == "ust":
        return _Secure(seed, files, checkers, secure_options=SecureOptions(deployment.links))
    return _Udpu(seed, files, checkers)
