"""A simulated cluster in which every node runs an `Observer`, as the daemon does."""

import json
from functools import partial
from typing import Any

from tests.simulation.gray.cluster import GrayCluster, gray_cluster
from tests.simulation.gray.deployment import Deployment
from unisono._base.ids import MS, SECOND, Nanos, NodeId
from unisono._base.log_events import Log, LogEvent
from unisono.cli.doctor.report import Commands, Report
from unisono.cli.doctor.ring_rules import examine
from unisono.engine.config.timers import recommended_timeout_ns
from unisono.engine.diagnosis import Observer, Reading
from unisono.engine.limits import PAUSE_NS_MIN
from unisono.engine.net.links.events import ControlReceived, Topic
from unisono.testing.simulator import trace
from unisono.testing.simulator.checkers import Liveness

EPOCH_NS = 1_700_000_000 * SECOND
SYSTEMD = Commands("unisonod", "unisono")
UDP_HEADERS_BYTES = 28


class ObservedNode:
    """The driver of one simulated node's observer."""

    observer: Observer

    def __init__(self, cluster: GrayCluster, node: NodeId) -> None:
        self._cluster = cluster
        self._host: Any = cluster.nodes[node]
        self._timer = 0
        self._armed_ns = 0
        self._booted_at = 0
        self.clock_ahead_ns = 0
        self.messages_sent = 0
        handlers = self._host._handlers
        handlers[Log] = partial(self._on_effect, handlers[Log])
        handlers[ControlReceived] = partial(self._on_effect, handlers[ControlReceived])
        self._host.resume = partial(self._resume, self._host.resume)

    @property
    def _now(self) -> Nanos:
        return Nanos(self._cluster.now)

    @property
    def _wall_ns(self) -> int:
        return EPOCH_NS + self._now + self.clock_ahead_ns

    def boot(self) -> None:
        host = self._host
        self._booted_at = self._now
        self.observer = Observer(host.node, host.process.incarnation, self._read, self._now)
        self._arm()

    def log(self, entry: Log) -> None:
        if entry.event in Observer.EVENTS:
            self.observer.on_log(entry, self._now)
            self._flush()

    def status(self) -> Any:
        host = self._host
        uptime = {"uptime_seconds": (self._now - self._booted_at) / SECOND}
        status = host.services.status() | {
            "names": {str(node.node_id): node.name for node in host.loaded.nodes},
            "daemon": {"ports": [5405], "transport": self._read().transport, **uptime},
            "diagnosis": self.observer.status(self._now, self._wall_ns),
        }
        self._flush()
        return json.loads(json.dumps(status))

    def _read(self) -> Reading:
        host = self._host
        transport = host.transport.status(self._now)
        for peer in transport["peers"]:
            for link in peer["links"]:
                link["mtu"] = link["max_payload"] + UDP_HEADERS_BYTES
        return Reading(host.known, transport, 0, host.loaded.config_version)

    def _on_effect(self, handler: Any, effect: Log | ControlReceived) -> None:
        handler(effect)
        if isinstance(effect, Log):
            self.log(effect)
        elif effect.topic is Topic.DIAGNOSIS:
            self.observer.receive(effect.node, effect.payload, self._now, self._wall_ns)
            self._flush()

    def _resume(self, resume: Any) -> None:
        host = self._host
        due = host.transport.deadline() if host.paused and host.transport else None
        if due is not None and self._now - due >= PAUSE_NS_MIN:
            self.log(Log(LogEvent.TIMER_LATE, (self._now - due) // MS))
        resume()
        if host.running:
            self._arm()

    def _flush(self) -> None:
        for message in self.observer.drain():
            self.messages_sent += 1
            self._cluster.scheduler.after(0, self._host.submit_to_transport, message)
        if self.observer.deadline() < self._armed_ns:
            self._arm()

    def _arm(self) -> None:
        self._timer += 1
        self._armed_ns = self.observer.deadline()
        self._cluster.scheduler.at(max(self._armed_ns, self._now), self._on_timer, self._timer)

    def _on_timer(self, timer: int) -> None:
        if timer == self._timer and self._host.running and not self._host.paused:
            self.observer.expire(self._now)
            self._arm()
            self._flush()


class ObservedCluster:
    """A `GrayCluster` on which `unisono doctor` can be run. Its daemons are not running yet."""

    def __init__(self, transport: str, *, nodes: int = 5, links: int = 1, seed: int = 1) -> None:
        """Create the cluster: with fast failover on `ust`, and Corosync's timers on `knet`."""
        failover_ms = recommended_timeout_ns(nodes) // MS if transport == "ust" else 0
        deployment = Deployment(transport, failover_ms, links)
        self.gray = gray_cluster(nodes, deployment, seed=seed, checkers=[Liveness()])
        self.nodes = {int(node): ObservedNode(self.gray, node) for node in self.gray.nodes}
        self.gray.trace.listen(trace.Booted, lambda record: self.nodes[record.process.node].boot())

    def status(self, node: int = 1) -> Any:
        """Return a node's status after giving its peers a second to report."""
        for _ in range(2):
            self.nodes[node].status()
            self.gray.wait(0.6)
        return self.nodes[node].status()

    def doctor(self, node: int = 1) -> Report:
        return examine(self.status(node), SYSTEMD)
