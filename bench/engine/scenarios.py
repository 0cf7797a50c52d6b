"""The rows of the fault matrix: each fault, and where and when it is injected."""

import re
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from enum import StrEnum
from functools import partial
from typing import Final, NamedTuple

from bench.engine.cluster import (
    Daemons,
    between,
    intermittently,
    randomly,
    sent_by,
    sent_to,
    traffic_of,
)
from tests.rigs.namespaces.network import Network
from tests.rigs.namespaces.secure import OTHER_AUTHKEY, install_key

NODES: Final = (1, 2, 3, 4, 5)
VICTIM: Final = 3
PARTNER: Final = 4
"""The other node in faults that involve two. It receives the token from the victim."""
OBSERVERS: Final = (1, 5)
NARROW_PATH_BYTES: Final = 1124
Injector = Callable[[Daemons, Sequence[int]], AbstractContextManager[object]]


class Mode(StrEnum):
    """Whether a fault affects one node or all, and whether it precedes their start."""

    ONE = "one, running"
    ONE_JOINING = "one, joining"
    ALL = "all, running"
    ALL_JOINING = "all, joining"

    @property
    def victims(self) -> tuple[int, ...]:
        return (VICTIM,) if self.has_healthy_majority else NODES

    @property
    def has_healthy_majority(self) -> bool:
        return self in (Mode.ONE, Mode.ONE_JOINING)

    @property
    def joiners(self) -> tuple[int, ...]:
        """The nodes that start during the fault. The observers' nodes always start before it."""
        if self in (Mode.ONE, Mode.ALL):
            return ()
        return tuple(n for n in self.victims if n not in OBSERVERS)


class Fault(NamedTuple):
    name: str
    inject: Injector
    """Returns a context manager that maintains the fault on the given nodes."""
    modes: Sequence[Mode]
    causes: Sequence[str]
    """The causes that are correct in a finding of `unisono doctor`."""
    causes_during: Sequence[str] = ()
    """Further causes that cannot be ruled out while the fault lasts."""
    links: int = 1
    involves_partner: bool = False
    needs_daemon: bool = False
    """Whether joining nodes have to be started before the fault is injected."""
    is_client: bool = False
    """Whether a client causes the fault, so that its own node is healthy and is observed too."""
    may_exit: bool = False
    """Whether the victim's daemon may exit because of the fault."""


@contextmanager
def terminated(signum: signal.Signals, cluster: Daemons, nodes: Sequence[int]) -> Iterator[None]:
    for n in nodes:
        cluster.stop(n, signum)
    yield


@contextmanager
def paused(cluster: Daemons, nodes: Sequence[int]) -> Iterator[None]:
    cluster.pause(*nodes)
    yield
    cluster.resume(*nodes)


def stuttering(stopped_seconds: float, running_seconds: float) -> Injector:
    return lambda cluster, nodes: intermittently(
        partial(cluster.pause, *nodes),
        partial(cluster.resume, *nodes),
        stopped_seconds,
        running_seconds,
    )


@contextmanager
def slow_disk(cluster: Daemons, nodes: Sequence[int]) -> Iterator[None]:
    """Delay fsync (see slow_disk.c), and cause ring changes, which is when a daemon writes."""
    for n in nodes:
        cluster.file(n, "slow-disk").touch()
    if len(cluster.servers) == len(cluster.nodes):
        cluster.stop(PARTNER)
        cluster.start(PARTNER)
    yield
    for n in nodes:
        cluster.file(n, "slow-disk").unlink()


def delayed(seconds: float) -> Injector:
    @contextmanager
    def inject(cluster: Daemons, nodes: Sequence[int]) -> Iterator[None]:
        lines = [cluster.network.add_delay_line(n) for n in nodes]
        cluster.prioritize()
        for set_delay in lines:
            set_delay(seconds)
        yield
        for set_delay in lines:
            set_delay(0)

    return inject


def dropping(matches: Callable[[Sequence[int]], Sequence[str]]) -> Injector:
    @contextmanager
    def inject(cluster: Daemons, nodes: Sequence[int]) -> Iterator[None]:
        cluster.drop(*matches(nodes))
        yield
        cluster.drop()

    return inject


def flapping(cluster: Daemons, nodes: Sequence[int]) -> AbstractContextManager[None]:
    return intermittently(partial(cluster.drop, *traffic_of(nodes)), cluster.drop, 4, 3)


@contextmanager
def missing_interface(cluster: Daemons, nodes: Sequence[int]) -> Iterator[None]:
    """Move the first link's interface to another namespace, which preserves its MAC address."""
    network = cluster.network
    for n in nodes:
        network.host(n).ip(
            f"link set eth0 down\nlink set eth0 netns {network.switch.pid} name x{n}"
        )
    yield
    for n in nodes:
        network.switch.ip(f"link set x{n} netns {network.host(n).pid} name eth0")
        network.host(n).ip(f"addr add {Network.addresses(n)[0]}/24 dev eth0\nlink set eth0 up")


@contextmanager
def stale_file(cluster: Daemons, nodes: Sequence[int]) -> Iterator[None]:
    """Give the nodes a file from before the last node was added."""
    current = cluster.lab.configuration
    stale = re.sub(rf"  node {{\n    name: host{NODES[-1]}\n[^}}]*}}\n", "", current)
    cluster.configure(nodes, stale.replace("config_version: 2", "config_version: 1"))
    yield
    cluster.configure(nodes, current)
    for n in nodes:
        cluster.stop(n)


@contextmanager
def missed_update(cluster: Daemons, nodes: Sequence[int]) -> Iterator[None]:
    """Reload a new version of the file that has not been copied to these nodes."""
    updated = cluster.lab.configuration.replace("config_version: 2", "config_version: 3")
    cluster.configure(set(NODES) - set(nodes), updated)
    cluster.spawn(OBSERVERS[0], "reload", "corosync-cfgtool", "-R")
    yield
    cluster.configure(nodes, updated)
    cluster.spawn(OBSERVERS[0], "second-reload", "corosync-cfgtool", "-R")


@contextmanager
def wrong_key(cluster: Daemons, nodes: Sequence[int]) -> Iterator[None]:
    for n in nodes:
        install_key(cluster.lab, n, OTHER_AUTHKEY)
    yield
    for n in nodes:
        install_key(cluster.lab, n)
        cluster.stop(n)


@contextmanager
def greedy_client(cluster: Daemons, nodes: Sequence[int]) -> Iterator[None]:
    clients = [cluster.spawn(n, "greedy", *cluster.probe("greedy")) for n in nodes]
    yield
    for client in clients:
        client.kill()


_cut = dropping(traffic_of)
_lossy = dropping(lambda nodes: traffic_of(nodes, randomly(20)))
_narrow = dropping(lambda nodes: traffic_of(nodes, f"ip length > {NARROW_PATH_BYTES}"))
_deaf = dropping(lambda nodes: [sent_to(nodes)])
_mute = dropping(lambda nodes: [sent_by(nodes)])
_dead_pair = dropping(lambda nodes: between(nodes[0], PARTNER))
_RUNNING: Final = (Mode.ONE,)
_JOINING: Final = (Mode.ONE_JOINING,)
_ONE: Final = (Mode.ONE, Mode.ONE_JOINING)
_ONE_OR_ALL: Final = (Mode.ONE, Mode.ALL)
_THREE: Final = (Mode.ONE, Mode.ONE_JOINING, Mode.ALL)
_EVERY: Final = tuple(Mode)

FAULTS: Final = (
    Fault("clean stop", partial(terminated, signal.SIGTERM), _RUNNING, ["stopped"], may_exit=True),
    Fault("crash", partial(terminated, signal.SIGKILL), _RUNNING, ["crashed"], may_exit=True),
    Fault("silent host", _cut, _RUNNING, ["silent"]),
    Fault("long pause", paused, _ONE_OR_ALL, ["paused"], ["silent"]),
    Fault("stopped 5 s of 6", stuttering(5, 1), _ONE, ["paused"], needs_daemon=True),
    Fault("stopped 200 ms of 250", stuttering(0.2, 0.05), _THREE, ["paused"], needs_daemon=True),
    Fault("slow disk", slow_disk, _EVERY, ["slow_disk"]),
    Fault("latency 300 ms", delayed(0.3), _EVERY, ["latency"]),
    Fault("latency 3 s", delayed(3), _ONE, ["latency"]),
    Fault("loss 20%", _lossy, _EVERY, ["loss"]),
    Fault("narrow path", _narrow, _EVERY, ["mtu"]),
    Fault("receives nothing", _deaf, _ONE, ["one_way"]),
    Fault("sends nothing", _mute, _RUNNING, ["one_way"], ["silent"]),
    Fault("dead pair", _dead_pair, _ONE, ["partition"], involves_partner=True),
    Fault("flapping link", flapping, _ONE, ["link_flapping"]),
    Fault("dead link of two", _cut, _THREE, ["link_down"], links=2),
    Fault("lossy link of two", _lossy, _ONE_OR_ALL, ["loss"], links=2),
    Fault("slow link of two", delayed(0.3), _ONE_OR_ALL, ["latency"], links=2),
    Fault("flapping link of two", flapping, _RUNNING, ["link_flapping"], links=2),
    Fault("missing interface", missing_interface, _ONE, ["interface_missing"], links=2),
    Fault("stale configuration", missed_update, _RUNNING, ["config_mismatch"], may_exit=True),
    Fault("stale configuration", stale_file, _JOINING, ["config_mismatch"], may_exit=True),
    Fault("wrong key", wrong_key, _JOINING, ["key_mismatch"]),
    Fault("greedy client", greedy_client, _ONE_OR_ALL, ["client_backlog"], is_client=True),
)
