"""A cluster of daemons on the loopback interface, for `unisono dev run`, the demos and tests.

Each node has its own instance directory. If a daemon fails to start or rejects the current user,
the error includes the end of its log.
"""

import os
import secrets
import socket
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, cast

from unisono._base.errors import ClusterError, CsError, UnisonoError
from unisono.ais.paths import ais_status_endpoint
from unisono.cli.demo.child_process import ChildProcess
from unisono.engine.client.daemon_status import read_status
from unisono.engine.client.sync.node import connect
from unisono.store.client.member_options import DEFAULT_NAMESPACE
from unisono.store.client.url import member_socket

if TYPE_CHECKING:
    from unisono.engine.status import Status

PORT: Final = 5405
KEY_BYTES: Final = 256
NETWORK_ATTEMPTS_MAX: Final = 100
TOKEN_MILLISECONDS: Final = 1_000
"""Token timeout. This was Corosync's default before 3.1; it detects a failure within seconds."""
STATUS_TIMEOUT_SECONDS: Final = 5.0
_LOGGING: Final = "logging {\n    to_syslog: no\n    to_stderr: yes\n}\n"


def free_network(count: int) -> str:
    """Return the prefix of a loopback /24 network whose first `count` addresses are unused.

    The network is chosen at random, which makes it unlikely that another cluster takes the address
    of a daemon while it restarts.
    """
    for _ in range(NETWORK_ATTEMPTS_MAX):
        network = f"127.{64 + secrets.randbelow(64)}.{secrets.randbelow(256)}."
        try:
            for index in range(count):
                with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
                    probe.bind((f"{network}{index + 1}", PORT))
        except OSError:
            continue
        return network
    raise UnisonoError(
        f"found no loopback network with UDP port {PORT} free in {NETWORK_ATTEMPTS_MAX} attempts"
    )


def make_key(directory: Path, name: str = "authkey") -> Path:
    """Write a random key to `directory`, readable only by its owner, and return its path."""
    path = directory / name
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o400)
    with os.fdopen(descriptor, "wb") as file:
        file.write(secrets.token_bytes(KEY_BYTES))
    return path


def configuration(count: int, network: str, key_file: Path, failover_ms: int = 0) -> str:
    """Return a corosync.conf for `count` nodes that uses the default transport."""
    failover = f"    failover_timeout: {failover_ms}\n" if failover_ms else ""
    nodes = "".join(
        f"    node {{\n        ring0_addr: {network}{index + 1}\n"
        f"        name: node{index + 1}\n        nodeid: {index + 1}\n    }}\n"
        for index in range(count)
    )
    return (
        "totem {\n    version: 2\n    cluster_name: demo\n"
        f"    keyfile: {key_file}\n    token: {TOKEN_MILLISECONDS}\n{failover}"
        f"    interface {{\n        linknumber: 0\n        mcastport: {PORT}\n    }}\n}}\n"
        f"nodelist {{\n{nodes}}}\n"
        "quorum {\n    provider: corosync_votequorum\n}\n" + _LOGGING
    )


class Daemon(ChildProcess):
    """The `unisonod` of one node. `directory` is the node's instance directory."""

    def __init__(self, directory: Path, index: int, text: str) -> None:
        self.node_id = index + 1
        self.directory = directory
        directory.mkdir(mode=0o700)
        file = directory / "corosync.conf"
        file.write_text(text)
        super().__init__(
            f"node {self.node_id}",
            ["unisonod", "-f", "-c", file, "--instance", directory, "--node-id", str(self.node_id)],
            directory / "log",
        )


class AisDaemon(ChildProcess):
    """The `unisono-aisd` of one node. It admits only the current user."""

    def __init__(self, node: Daemon, key_file: Path) -> None:
        self.directory = node.directory
        file = self.directory / "unisono-aisd.conf"
        file.write_text(
            f"ais {{\n    admit: uid={os.geteuid()}\n    key_file: {key_file}\n"
            f"    instance: {self.directory}\n}}\n{_LOGGING}"
        )
        super().__init__(
            f"the AIS daemon of {node.name}",
            ["unisono-aisd", "-f", "-c", file, "--instance", self.directory],
            self.directory / "aisd.log",
        )

    def is_serving(self) -> bool:
        """Return True if the daemon is running and can serve requests."""
        try:
            return bool(read_status(ais_status_endpoint(self.directory))["ais"]["serves"])
        except UnisonoError:
            return False


class StoreMember(ChildProcess):
    """The `unisono member` of one node."""

    def __init__(self, node: Daemon) -> None:
        self.socket = member_socket(node.directory, DEFAULT_NAMESPACE)
        options = "--instance", node.directory, "--data-dir", node.directory / "store"
        super().__init__(
            f"the member of {node.name}",
            ["unisono", "member", "--daemon", *options],
            node.directory / "member.log",
        )


def make_daemons(directory: Path, count: int, failover_ms: int = 0) -> list[Daemon]:
    """Configure `count` daemons below `directory` and return them without starting them."""
    text = configuration(count, free_network(count), make_key(directory), failover_ms)
    return [Daemon(directory / f"node{index + 1}", index, text) for index in range(count)]


def make_ais_daemons(directory: Path, nodes: Sequence[Daemon]) -> list[AisDaemon]:
    """Configure an AIS daemon for each node, with a common key in `directory`."""
    key_file = make_key(directory, "unisono-aisd.key")
    return [AisDaemon(node, key_file) for node in nodes]


def member_status(daemon: Daemon) -> "Status | None":
    """Return the status of a daemon, or None if it is not responding yet.

    Raises:
        UnisonoError: If the daemon denies access to the current user.
    """
    try:
        with connect(daemon.directory, protocol="stream", timeout=STATUS_TIMEOUT_SECONDS) as node:
            return cast("Status", node.status())
    except ClusterError as error:
        if error.code in (CsError.ACCESS, CsError.SECURITY):
            raise UnisonoError(
                f"the daemon of node {daemon.node_id} refused the connection: {error}\n"
                + daemon.log_tail()
            ) from error
        return None


def await_members(daemons: Sequence[Daemon]) -> None:
    """Wait until all daemons have joined one ring.

    Raises:
        UnisonoError: If a daemon exits, denies access or does not join in time.
    """

    def has_joined(daemon: Daemon) -> bool:
        return len((member_status(daemon) or {}).get("members", ())) >= len(daemons)

    for daemon in daemons:
        daemon.wait_until(partial(has_joined, daemon), "join the cluster")


def await_service(daemons: Sequence[AisDaemon]) -> None:
    """Wait until all AIS daemons serve requests.

    Raises:
        UnisonoError: If a daemon exits or does not serve in time.
    """

    def is_serving(daemon: AisDaemon) -> bool:
        for other in daemons:  # a new cluster needs all of them
            other.check()
        return daemon.is_serving()

    for daemon in daemons:
        daemon.wait_until(partial(is_serving, daemon), "start serving")
