"""Tests for replication, failover and divergence with three real daemons."""

import asyncio
import sys
from asyncio.subprocess import PIPE

import pytest

from tests.ais.daemon.serving import Services
from unisono._base.errors import ClusterError, CsError
from unisono.ais.daemon import divergence
from unisono.ais.services.requests import pack
from unisono.ais.wire.ckpt import CheckpointAttributes, OpenCheckpoint, Overwrite, Range, Read
from unisono.ais.wire.lck import Lock, LockMode, LockStatus, OpenResource
from unisono.ais.wire.messages import Operation, OperationType, encode_operation
from unisono.ais.wire.objects import END, ConnectionId, Kind, Principal, QuorumChanged
from unisono.ais.wire.records import encode
from unisono.engine.config.settings import QuorumSettings

ATTRIBUTES = CheckpointAttributes(1, 1000, END, 1, 1000, 0)


@pytest.mark.long
async def test_lock_passes_to_waiter_when_holders_daemon_stops(cluster: Services) -> None:
    await cluster.start(1, 2, 3)
    first, second = await cluster.connect(1), await cluster.connect(2)
    handles = [
        (await client.ask(OpenResource(b"master", True))).handle for client in (first, second)
    ]
    locked = await first.ask(Lock(handles[0], LockMode.EXCLUSIVE))
    assert locked.status == LockStatus.GRANTED
    waiting = await second.begin(Lock(handles[1], LockMode.EXCLUSIVE))
    await first.until(lambda: first.notifications)
    assert waiting not in second.responses
    await cluster.stop(1)
    await second.until(lambda: waiting in second.responses)
    assert second.responses[waiting].code == CsError.OK
    await first.until_end()
    assert first.goodbye
    cluster.services.pop(1)
    await cluster.agree()


@pytest.mark.long
async def test_late_joiner_receives_checkpoint(cluster: Services) -> None:
    await cluster.start(1, 2, keys="admit: everybody\n nodes: 2")
    writer = await cluster.connect(1)
    handle = (await writer.ask(OpenCheckpoint(b"x", 7, ATTRIBUTES))).handle
    await writer.ask(Overwrite(handle, b"", b"data"))
    await cluster.start(3, keys="admit: everybody\n nodes: 2")
    reader = await cluster.connect(3)
    handle = (await reader.ask(OpenCheckpoint(b"x", 1))).handle
    assert (await reader.ask(Read(handle, (Range(b""),)))).data == (b"data",)
    await cluster.agree()


INTRUDER = """
import sys
import unisono
with unisono.blocking.connect(sys.argv[1]) as node, node.group("unisono-aisd") as group:
    group.send(b"let me in")
    print("here", flush=True)
    sys.stdin.readline()
    heard = []
    while not heard or heard[-1] != b"end":
        heard.append(getattr(group.next(), "data", b""))
        if heard[-1] == b"let me in":
            group.send(b"end")
print(any(b"secret" in data for data in heard), len(heard))
"""


@pytest.mark.long
async def test_unauthenticated_group_member_is_excluded_and_logged(
    cluster: Services, monkeypatch: pytest.MonkeyPatch
) -> None:
    await cluster.start(1, 2, 3)
    monkeypatch.setattr("unisono.replication.sealed.group.SEALED_AUTH_TIMEOUT_SECONDS", 0.03)
    client = await cluster.connect(1)
    intruder = await asyncio.create_subprocess_exec(
        sys.executable, "-c", INTRUDER, cluster.ring.path(2), stdin=PIPE, stdout=PIPE
    )
    assert intruder.stdin is not None
    assert intruder.stdout is not None
    assert await intruder.stdout.readline() == b"here\n"
    handle = (await client.ask(OpenCheckpoint(b"x", 7, ATTRIBUTES))).handle
    await client.ask(Overwrite(handle, b"", b"a secret"))
    expected = f"process {intruder.pid} on node 2 joined the daemons' group without authenticating"
    await cluster.until(lambda: any(expected in line for line in cluster.lines))
    intruder.stdin.write(b"\n")
    has_secret, count = (await intruder.stdout.read()).split()
    assert has_secret == b"False"
    assert int(count) > 3
    await intruder.wait()
    assert (await client.ask(Read(handle, (Range(b""),)))).data == (b"a secret",)
    await cluster.agree()


@pytest.mark.long
async def test_at_39_operation_for_another_nodes_client_is_rejected(
    cluster: Services,
) -> None:
    await cluster.start(1, 2, 3)
    state = cluster.services[1]._state
    assert state is not None
    assert state.driver is not None
    root = encode(Principal(2, 0, 0))
    forged = Operation(OperationType.CONNECT, ConnectionId(2, END, 1), 1, body=root)
    await state.driver.commit(*pack([encode_operation(forged)]))
    await cluster.agree()
    assert [cluster.state(node).rejected for node in (1, 2, 3)] == [1, 1, 1]
    await cluster.until(lambda: len(cluster.audit("op=write", "res=deny", "user=node:1")) == 3)
    assert not any(cluster.state(node).connections for node in (1, 2, 3))


@pytest.mark.long
async def test_dist_9_diverged_replica_is_logged_and_resynchronized(
    cluster: Services, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(divergence, "AIS_COMPARE_SECONDS", 0.05)
    await cluster.start(1, 2, 3)
    client, affected = await cluster.connect(1), await cluster.connect(2)
    handle = (await client.ask(OpenCheckpoint(b"x", 7, ATTRIBUTES))).handle
    await client.ask(Overwrite(handle, b"", b"data"))
    await cluster.agree()
    (found,) = cluster.state(2).collections[Kind.CHECKPOINT].objects.values()
    found.sections[b""].data = b"dada"
    await affected.until_end()
    assert affected.goodbye
    assert b"diverged" in affected.goodbye.reason
    again = await cluster.connect(2)
    await cluster.until(lambda: cluster.services[2].status()["ais"]["serves"])
    handle = (await again.ask(OpenCheckpoint(b"x", 1))).handle
    assert (await again.ask(Read(handle, (Range(b""),)))).data == (b"data",)
    # The other nodes log it too, unless node 2 leaves the view before they apply the last digest.
    logged = [line for line in cluster.lines if "has diverged (" in line]
    assert set(logged) == {"AIS: Replica on node 2 has diverged (digest mismatch)"}
    assert len(logged) <= 3
    differences = [cluster.services[n].status()["ais"]["differences"] for n in (1, 2, 3)]
    assert differences == [0, 1, 0]
    assert not client.notifications
    await cluster.agree()


@pytest.mark.long
async def test_daemon_exits_after_repeated_divergence(
    cluster: Services, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(divergence, "AIS_COMPARE_SECONDS", 0.02)
    await cluster.start(1, 2, 3)
    defective = cluster.tasks.pop(2)
    while not defective.done():
        cluster.state(2).context.last_id += 1
        await asyncio.sleep(0.01)
    with pytest.raises(ClusterError, match="diverged repeatedly"):
        await defective
    assert cluster.services[1].status()["ais"]["serves"]


@pytest.mark.long
async def test_quorum_loss_notifies_clients_and_rejects_requests(cluster: Services) -> None:
    await cluster.start(1, 2, 3)
    client = await cluster.connect(1)
    handle = (await client.ask(OpenResource(b"x", True))).handle
    for node in (2, 3):
        await cluster.stop(node)
        cluster.ring.nodes[node].close()
    await client.until(lambda: QuorumChanged(False) in client.notifications)
    assert await client.ask(Lock(handle, LockMode.SHARED)) == CsError.TRY_AGAIN


@pytest.mark.long
async def test_service_resumes_after_ring_daemon_restart(
    cluster: Services,
) -> None:
    await cluster.start(1, 2, 3)
    client, other = await cluster.connect(1), await cluster.connect(2)
    handle = (await client.ask(OpenCheckpoint(b"x", 7, ATTRIBUTES))).handle
    await client.ask(Overwrite(handle, b"", b"data"))
    cluster.ring.nodes[1].close()
    await client.until(lambda: QuorumChanged(False) in client.notifications)
    handle = (await other.ask(OpenCheckpoint(b"x", 1))).handle
    cluster.ring.make(1, quorum=QuorumSettings(votequorum=True, expected_votes=3)).start()
    await client.until_end()
    assert client.goodbye
    assert b"partitioned" in client.goodbye.reason
    again = await cluster.connect(1)
    handle = (await again.ask(OpenCheckpoint(b"x", 1))).handle
    assert (await again.ask(Read(handle, (Range(b""),)))).data == (b"data",)
    await cluster.agree()


async def test_short_lived_clients_without_quorum_leave_no_backlog(
    cluster: Services,
) -> None:
    cluster.prepare(1, "admit: everybody")  # it waits for the other daemons
    await cluster.until(cluster.services[1].ready.done)
    for _ in range(3):
        client = await cluster.connect(1)
        await client.until(lambda client=client: client.frames)
        client.close()
    await cluster.until(lambda: not cluster.services[1].status()["ais"]["programs"])
    shared = cluster.services[1]._state
    assert shared is not None
    assert not shared._queue


@pytest.mark.long
async def test_pipelined_requests_are_answered_in_order(cluster: Services) -> None:
    await cluster.start(1, 2, 3)
    client = await cluster.connect(2)
    handle = (await client.ask(OpenCheckpoint(b"x", 7, ATTRIBUTES))).handle
    numbers = []
    for number in range(10):
        await client.begin(Overwrite(handle, b"", b"%d" % number))
        numbers.append(await client.begin(Read(handle, (Range(b""),))))
    await client.until(lambda: numbers[-1] in client.responses)
    found = [client.responses[number].body for number in numbers]
    assert [body.endswith(b"%d" % at) for at, body in enumerate(found)] == [True] * 10
    await cluster.agree()
