"""Scenario commands that send messages, either directly on the ring or through clients.

Each handler's docstring documents its command.
"""

from collections.abc import Callable
from typing import Final

from tests.simulation.clients import ipc_of
from tests.simulation.scenario_env import ScenarioEnv, is_safe
from tests.simulation.stub_services import APPLICATION
from unisono._base.ids import MS, NodeId
from unisono.engine.ring_interface import Guarantee, Multicast
from unisono.engine.wire.service.header import GROUP_SERVICES
from unisono.testing.simulator.local_clients import PendingRequest
from unisono.testing.simulator.messages import key_of

BLOCK_MESSAGES_MAX: Final = 100
"""The maximum number of messages that `flood` puts in one client batch."""


def send(env: ScenarioEnv, args: list[str]) -> None:
    """Multicast TEXT on the ring, padded to SIZE bytes.

    Usage: `send N agreed|safe TEXT [SIZE]`
    """
    payload = env.payload(args[2:], APPLICATION)
    env.cluster.send_payload(NodeId(int(args[0])), payload, safe=is_safe(args[1]))


def flood(env: ScenarioEnv, args: list[str]) -> None:
    """Send unique messages that are counted by `order` but not printed.

    SENDERS is `all` (every running node), a list of node IDs or a list of client names.

    Usage: `flood SENDERS COUNT [SIZE] [safe]`
    """
    sizes = [int(word) for word in args[2:] if word.isdigit()]
    size, safe = (sizes or [16])[0], "safe" in args
    names = args[0].split(",")
    if names[0] in env.clients:
        for name in names:
            _flood_client(env, name, int(args[1]), size, safe)
        return
    for host in env.hosts(args[0]):
        if host.running:
            for _ in range(int(args[1])):
                payload = env.cluster.payload_generator.generate(size)
                env.delivery_log.counted.add(key_of(APPLICATION, payload))
                env.cluster.send_payload(host.node, payload, safe=safe)


def _flood_client(env: ScenarioEnv, name: str, count: int, size: int, safe: bool) -> None:
    client = env.clients[name]
    while count > 0:
        batch = min(count, BLOCK_MESSAGES_MAX)
        client.send([env.cluster.payload_generator.generate(size) for _ in range(batch)], safe=safe)
        count -= batch


def sizes(env: ScenarioEnv, args: list[str]) -> None:
    """Send one message of each size from FIRST to LAST bytes, in the manner of `flood`.

    Usage: `sizes SENDERS FIRST LAST`
    """
    for size in range(int(args[1]), int(args[2]) + 1):
        flood(env, [args[0], "1", str(size)])


def send_raw(env: ScenarioEnv, args: list[str]) -> None:
    """Multicast arbitrary bytes as a Corosync service message.

    Usage: `say N HEX...`
    """
    request = Multicast(GROUP_SERVICES, bytes.fromhex("".join(args[1:])), Guarantee.AGREED)
    env.cluster.nodes[NodeId(int(args[0]))].offer(PendingRequest(request))


def join(env: ScenarioEnv, args: list[str]) -> None:
    """Start named clients on a node and have them join a group.

    Usage: `join NAME[,NAME] N GROUP [libcpg]`
    """
    names, node, group = args[0].split(","), NodeId(int(args[1])), args[2].encode()
    for name in names:
        env.lines.next_name = name
        client = ipc_of(env.cluster, node).open(group, is_stream="libcpg" not in args)
        if client is None:
            raise ValueError(f"cannot start client {name}: node {node} is down")
        env.clients[name] = client


def client_send(env: ScenarioEnv, args: list[str]) -> None:
    """Send a message from a client to its group.

    Usage: `tell NAME agreed|safe TEXT [SIZE]`
    """
    client = env.clients[args[0]]
    payload = env.payload(args[2:], client.group)
    client.send([payload], safe=is_safe(args[1]))


def commit(env: ScenarioEnv, args: list[str]) -> None:
    """Send a safe message from a client and report whether it was committed.

    Usage: `commit NAME TEXT [SIZE]`
    """
    client = env.clients[args[0]]
    payload = env.payload(args[1:], client.group)
    env.lines.commits.add(key_of(client.group, payload))
    client.send([payload], safe=True)


def client_leave(env: ScenarioEnv, args: list[str]) -> None:
    """Make clients leave their group.

    Usage: `part NAME[,NAME]`
    """
    for name in args[0].split(","):
        env.clients[name].leave()


def die(env: ScenarioEnv, args: list[str]) -> None:
    """Kill clients.

    Usage: `die NAME[,NAME]`
    """
    for name in args[0].split(","):
        client = env.clients[name]
        ipc_of(env.cluster, client.member.node).kill(client)


def churn(env: ScenarioEnv, args: list[str]) -> None:
    """Start a series of clients that each join, send, and then leave or crash.

    Usage: `churn COUNT N GROUP`
    """
    for number in range(int(args[0])):
        name = f"churn{number}"
        join(env, [name, args[1], args[2], *(["libcpg"] if number % 4 < 2 else [])])
        client = env.clients.pop(name)
        client.send([env.cluster.payload_generator.generate(100)], safe=False)
        env.cluster.run_until(env.cluster.now + (1 + number % 3) * MS)
        if number % 2:
            ipc_of(env.cluster, client.member.node).kill(client)
        else:
            client.leave()


COMMANDS: Final[dict[str, Callable[[ScenarioEnv, list[str]], list[str] | None]]] = {
    "send": send,
    "flood": flood,
    "sizes": sizes,
    "say": send_raw,
    "join": join,
    "tell": client_send,
    "commit": commit,
    "churn": churn,
    "part": client_leave,
    "die": die,
}
