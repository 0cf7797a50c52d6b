"""Attacks that involve containers, differing user databases and untrusted nodes."""

import asyncio
import shutil
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.ais.daemon.conftest import services_on
from tests.ais.daemon.serving import SECRET, RawClient, Services
from unisono._base.errors import CsError
from unisono.ais.services.requests import pack
from unisono.ais.wire import lck
from unisono.ais.wire.ckpt import CheckpointAttributes, OpenCheckpoint, Overwrite, Range, Read
from unisono.ais.wire.messages import Operation, OperationType, encode_message, encode_operation
from unisono.ais.wire.objects import (
    ALL_RIGHTS,
    END,
    EVERYBODY,
    ConnectionId,
    Done,
    Entry,
    Kind,
    Principal,
    Right,
    Settings,
    Unlink,
)
from unisono.ais.wire.records import encode

pytestmark = pytest.mark.root
ANN, BOB = 1001, 1002
PROGRAM = str(Path(sys.executable).with_name("unisono-aisd"))
ATTRIBUTES = CheckpointAttributes(1, 1000, END, 1, 1000, 0)


async def create_checkpoint(client: RawClient, name: bytes = b"x", *policy: Entry) -> int:
    """Create a checkpoint with known data and return its handle."""
    handle: int = (await client.ask(OpenCheckpoint(name, 7, ATTRIBUTES, policy))).handle
    assert await client.ask(Overwrite(handle, b"", b"hers")) == Done()
    return handle


async def check(services: Services, victim: RawClient, handle: int) -> None:
    """Check that the victim's data is intact and that the replicas agree."""
    assert (await victim.ask(Read(handle, (Range(b""),)))).data == (b"hers",)
    assert not victim.goodbye
    await services.agree()


async def test_at_27_orphan_lock_needs_permission_and_can_be_purged(
    pair: Services,
) -> None:
    await pair.start(1, 2)
    ann, bob = await pair.connect_as(1, ANN), await pair.connect_as(2, BOB)
    policy = Entry(ALL_RIGHTS, is_owner=True), Entry(Right.OPEN | Right.LOCK, everybody=True)
    closed = (await ann.ask(lck.OpenResource(b"closed", True))).handle
    open_ = (await ann.ask(lck.OpenResource(b"open", True, policy))).handle
    assert await bob.ask(lck.OpenResource(b"closed")) == CsError.ACCESS
    handle = (await bob.ask(lck.OpenResource(b"open", expect=EVERYBODY))).handle
    flags = lck.LockFlag.ORPHAN | lck.LockFlag.NO_QUEUE
    await bob.ask(lck.Lock(handle, lck.LockMode.EXCLUSIVE, flags))
    bob.close()
    await pair.until(lambda: all(connection.node == 1 for connection in pair.state(1).connections))
    refused = await ann.ask(lck.Lock(open_, lck.LockMode.EXCLUSIVE, flags))
    assert refused.status == lck.LockStatus.ORPHANED
    assert await ann.ask(lck.Purge(open_)) == Done(1)
    for item in (open_, closed):
        granted = await ann.ask(lck.Lock(item, lck.LockMode.EXCLUSIVE, flags))
        assert granted.status == lck.LockStatus.GRANTED
    await pair.agree()
    assert pair.audit("kind=resource", "res=deny", f"uid={BOB}")
    assert pair.audit("kind=resource", "op=purge", f"uid={ANN}")


CONFIGURATION = """\
ais {{
    instance: {directory}
    key_file: {directory}/ais.key
    allow_insecure_ring: yes
    admit: everybody
}}
logging {{
    to_stderr: yes
    to_syslog: no
}}
"""


async def test_at_35_unmapped_users_are_rejected_with_warning(
    public_directory: Path,
) -> None:
    """The daemon's user namespace maps only root, so Ann and Bob would be indistinguishable."""
    unshare = shutil.which("unshare")
    assert unshare
    async with services_on(public_directory, 1) as services:
        directory = services.ring.path(1)
        key, file, log = (directory / name for name in ("ais.key", "aisd.conf", "log"))
        key.write_bytes(SECRET)
        key.chmod(0o400)
        file.write_text(CONFIGURATION.format(directory=directory))
        argv = (
            unshare,
            "--user",
            "--map-root-user",
            PROGRAM,
            "-f",
            "-c",
            file,
            "--instance",
            directory,
        )
        with log.open("wb") as stream:
            daemon = await asyncio.create_subprocess_exec(*argv, stdout=stream, stderr=stream)
        try:
            await services.until(lambda: "Serving client requests" in log.read_text())
            assert "does not map all user IDs" in log.read_text()
            for uid in (ANN, BOB):
                client = await services.connect_as(1, uid)
                await client.until_end()
                assert client.goodbye
                assert client.goodbye.code == CsError.ACCESS
                assert b"unmapped users" in client.goodbye.reason
            await services.until(lambda: log.read_text().count("op=connect objid=0 res=deny") == 2)
        finally:
            daemon.terminate()
            await daemon.wait()


async def test_at_36_roots_of_different_containers_are_distinct(
    pair: Services,
) -> None:
    await pair.start(1, 2)
    setpriv, unshare = shutil.which("setpriv"), shutil.which("unshare")
    assert setpriv
    assert unshare

    async def enter(node: int, uid: int) -> RawClient:
        principal = (setpriv or "", f"--reuid={uid}", "--regid=100", "--clear-groups")
        return await pair.connect_as(
            node, -1, start=(*principal, unshare or "", "--user", "--map-root-user")
        )

    victim = await enter(1, ANN)
    handle = await create_checkpoint(victim)
    for node in (1, 2):
        attacker = await enter(node, BOB)
        assert await attacker.ask(OpenCheckpoint(b"x", 1)) == CsError.ACCESS
        await pair.until(lambda: pair.audit("op=access", "res=deny", f"uid={BOB}"))
    same = await enter(2, ANN)
    assert (await same.ask(OpenCheckpoint(b"x", 1))).handle
    await check(pair, victim, handle)


USERS = {
    1: {"root": 0, "ann": ANN, "staff": 100},
    2: {"root": 0, "bob": ANN, "ann": BOB, "staff": 100},
}


async def test_at_37_user_names_distinguish_equal_uids(
    pair: Services,
) -> None:
    await pair.start(1, 2, sections="node {\n users: names\n}", users=USERS)
    ann = await pair.connect_as(1, ANN)
    handle = await create_checkpoint(ann)
    bob, also_ann = await pair.connect_as(2, ANN), await pair.connect_as(2, BOB)
    assert await bob.ask(OpenCheckpoint(b"x", 1)) == CsError.ACCESS
    assert await bob.ask(OpenCheckpoint(b"user/1001/x", 7, ATTRIBUTES)) == CsError.ACCESS
    assert (await also_ann.ask(OpenCheckpoint(b"x", 1))).handle
    assert (await also_ann.ask(OpenCheckpoint(b"user/ann/x", 7, ATTRIBUTES))).handle
    nobody = await pair.connect_as(1, 1234)  # has no name on node 1
    assert await nobody.ask(OpenCheckpoint(b"y", 7, ATTRIBUTES)) == CsError.ACCESS
    await check(pair, ann, handle)
    assert pair.audit("op=access", "res=deny", "user=bob")
    assert pair.audit("op=create", "res=deny", "uid=1234")


async def test_at_37_differing_uids_in_configuration_are_logged(
    pair: Services,
) -> None:
    sections = "namespace {\n prefix: shop/\n create: uid=ann\n}"
    await pair.start(1, 2, sections=sections, users=USERS)
    await pair.until(lambda: any("have a different ID" in line for line in pair.lines))


async def forge(services: Services, node: int, *operations: Operation) -> None:
    """Make a node's daemon replicate forged operations."""
    state = services.services[node]._state
    assert state is not None
    assert state.driver is not None
    await state.driver.commit(*pack([encode_operation(operation) for operation in operations]))


async def test_at_40_root_on_untrusted_node_is_anonymous(
    pair: Services,
) -> None:
    await pair.start(1, 2, sections="node {\n nodeid: 2\n trust: squash\n}")
    ann = await pair.connect_as(1, ANN)
    handle = await create_checkpoint(ann)
    client = ConnectionId(2, END, 1)
    for_node = Entry(Right.OPEN | Right.READ, node=2)
    await create_checkpoint(ann, b"shared", Entry(ALL_RIGHTS, is_owner=True), for_node)
    requests: list[Any] = [
        Unlink(Kind.CHECKPOINT, b"x", as_admin=True),
        OpenCheckpoint(b"system/x", 7, ATTRIBUTES),
        OpenCheckpoint(b"x", 1),
    ]
    root = encode(Principal(2, 0, 0))
    permissive = encode(Settings(is_permissive=True, version=99))
    await forge(
        pair, 2,
        Operation(OperationType.SETTINGS, client, 1, body=permissive),
        Operation(OperationType.CONNECT, client, 1, body=root),
        *(
            Operation(OperationType.REQUEST, client, 1, number, body=encode_message(request))
            for number, request in enumerate(requests, 1)
        ),
    )  # fmt: skip
    await pair.agree()
    responses = pair.state(1).connections[client].responses
    assert [response.code for response in responses.values()] == [CsError.ACCESS] * 3
    await pair.until(lambda: len(pair.audit("res=deny", "user=node:2", "flags=8")) == 8)
    assert [pair.state(node).rejected for node in (1, 2)] == [1, 1]
    anonymous = await pair.connect_as(2, BOB)
    assert (await anonymous.ask(OpenCheckpoint(b"shared", 1, expect=EVERYBODY))).handle
    await check(pair, ann, handle)


async def test_node_cannot_release_clients_of_another_node(
    pair: Services,
) -> None:
    await pair.start(1, 2)
    ann = await pair.connect_as(1, ANN)
    handle = await create_checkpoint(ann)
    joined = (Operation(OperationType.JOINED, ConnectionId(node, END, 0), 1) for node in (1, 2))
    await forge(pair, 2, *joined)
    await check(pair, ann, handle)
    assert [pair.state(node).rejected for node in (1, 2)] == [1, 1]


async def test_clients_of_denied_node_are_disconnected(pair: Services) -> None:
    await pair.start(1, 2, sections="node {\n nodeid: 2\n trust: deny\n}")
    ann, bob = await pair.connect_as(1, ANN), await pair.connect_as(2, BOB)
    handle = await create_checkpoint(ann)
    await bob.until_end()
    assert bob.goodbye
    assert b"node.trust" in bob.goodbye.reason
    await check(pair, ann, handle)
    assert len(pair.audit("op=connect", "res=deny", "onode=2")) == 2


async def test_daemon_with_different_node_rules_is_excluded(
    cluster: Services, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("unisono.replication.sealed.group.SEALED_AUTH_TIMEOUT_SECONDS", 0.1)
    rules = "node {\n nodeid: 3\n trust: squash\n}"
    keys = "admit: everybody\n nodes: 2"
    await cluster.start(1, 2, keys=keys, sections=rules)
    cluster.prepare(3, keys)
    await cluster.until(lambda: any("`node` sections" in line for line in cluster.lines))
    assert not cluster.services[3].status()["ais"]["serves"]
    assert cluster.services[1].status()["ais"]["serves"]
