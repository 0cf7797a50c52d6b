"""Attacks on the AIS services by other users, from the same node and from another one.

Each attack must fail and be audited, the victim must be unaffected, and the replicas must still
agree. `attacks.py` lists the attacks by number.
"""

import asyncio
import shutil
import socket
import sys
from asyncio.subprocess import PIPE
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

from tests.ais.daemon.serving import RawClient, Services
from unisono._base.errors import CsError
from unisono.ais.limits import AIS_INVALID_HANDLES_MAX
from unisono.ais.services.requests import pack
from unisono.ais.wire import ckpt, evt, lck, msg
from unisono.ais.wire.ckpt import CheckpointAttributes, OpenCheckpoint, Overwrite, Range, Read
from unisono.ais.wire.messages import Operation, OperationType, encode_message, encode_operation
from unisono.ais.wire.objects import (
    ALL_RIGHTS,
    END,
    Close,
    Done,
    Entry,
    Kind,
    Right,
    SetPolicy,
    Unlink,
)
from unisono.ais.wire.stream import FrameKind, Hello, encode_frame

pytestmark = pytest.mark.root
ANN, BOB = 1001, 1002
ATTRIBUTES = CheckpointAttributes(1, 1000, END, 1, 1000, 0)
QUEUE = msg.QueueAttributes((1000,) * 4, retention=END)
OPEN_TO_ALL = (Entry(ALL_RIGHTS, is_owner=True), Entry(Right.OPEN | Right.READ, everybody=True))


class Victim:
    """Ann, who owns one object of each kind, and the attacker Bob on both nodes."""

    def __init__(self, services: Services, ann: RawClient, bobs: list[RawClient]) -> None:
        self.services = services
        self.ann = ann
        self.bobs = bobs
        self.handles: dict[str, int] = {}

    async def open(self) -> None:
        for name, request in {
            "checkpoint": OpenCheckpoint(b"x", 7, ATTRIBUTES),
            "readable": OpenCheckpoint(b"readable", 7, ATTRIBUTES, OPEN_TO_ALL),
            "channel": evt.OpenChannel(b"x", 7),
            "queue": msg.OpenQueue(b"x", 1, QUEUE),
            "resource": lck.OpenResource(b"x", True),
        }.items():
            self.handles[name] = (await self.ann.ask(request)).handle
        assert await self.ann.ask(Overwrite(self.handles["checkpoint"], b"", b"hers")) == Done()
        self.lock = (
            await self.ann.ask(lck.Lock(self.handles["resource"], lck.LockMode.SHARED))
        ).lock
        await self.ann.ask(msg.CreateGroup(b"group"))

    async def check(self) -> None:
        """Check that Ann's objects are intact and that the replicas agree."""
        read = await self.ann.ask(Read(self.handles["checkpoint"], (Range(b""),)))
        assert read.data == (b"hers",)
        assert await self.ann.ask(lck.Unlock(self.lock)) == Done()
        for handle in self.handles.values():
            assert await self.ann.ask(Close(handle)) == Done()
        assert not self.ann.goodbye
        await self.services.agree()


@pytest.fixture
async def victim(pair: Services) -> AsyncIterator[Victim]:
    await pair.start(1, 2)
    ann = await pair.connect_as(1, ANN)
    found = Victim(pair, ann, [await pair.connect_as(node, BOB) for node in (1, 2)])
    await found.open()
    yield found
    await found.check()


Attack = Callable[[Victim], Any]
DENIED: list[tuple[str, str, Attack, CsError]] = [
    ("at_02", "checkpoint", lambda _: OpenCheckpoint(b"x", 1), CsError.ACCESS),
    ("at_02", "checkpoint", lambda _: OpenCheckpoint(b"x", 7, ATTRIBUTES), CsError.ACCESS),
    ("at_07", "checkpoint", lambda _: Unlink(Kind.CHECKPOINT, b"x"), CsError.ACCESS),
    ("at_07", "", lambda v: ckpt.SetRetention(v.handles["checkpoint"], 0), CsError.BAD_HANDLE),
    (
        "at_08",
        "checkpoint",
        lambda _: OpenCheckpoint(b"user/1001/x", 7, ATTRIBUTES),
        CsError.ACCESS,
    ),
    ("at_11", "channel", lambda _: evt.OpenChannel(b"x", 1), CsError.ACCESS),
    ("at_11", "", lambda v: evt.Publish(v.handles["channel"], ()), CsError.BAD_HANDLE),
    ("at_14", "channel", lambda _: evt.OpenChannel(b"x", 2), CsError.ACCESS),
    ("at_16", "", lambda v: evt.ClearRetention(v.handles["channel"], 1001), CsError.BAD_HANDLE),
    ("at_20", "queue", lambda _: msg.OpenQueue(b"x"), CsError.ACCESS),
    ("at_21", "", lambda v: msg.Get(v.handles["queue"], timeout=0), CsError.BAD_HANDLE),
    ("at_21", "", lambda v: msg.CancelGets(v.handles["queue"]), CsError.BAD_HANDLE),
    ("at_22", "", lambda _: msg.Reply(1001, b"forged"), CsError.NOT_EXIST),
    ("at_24", "group", lambda _: msg.InsertQueue(b"group", b"x"), CsError.ACCESS),
    ("at_26", "resource", lambda _: lck.OpenResource(b"x"), CsError.ACCESS),
    ("at_26", "", lambda v: lck.Unlock(v.lock), CsError.BAD_HANDLE),
    ("at_28", "", lambda v: lck.Purge(v.handles["resource"]), CsError.BAD_HANDLE),
    ("at_34", "checkpoint", lambda _: OpenCheckpoint(b"system/x", 7, ATTRIBUTES), CsError.ACCESS),
    ("set_policy", "queue", lambda _: SetPolicy(Kind.QUEUE, b"x", OPEN_TO_ALL), CsError.ACCESS),
]


async def test_access_to_foreign_objects_is_denied_and_audited(
    victim: Victim,
) -> None:
    """Covers AT-02, 07, 08, 11, 14, 16, 20, 21, 22, 24, 26, 28 and 34, from both nodes."""
    for bob in victim.bobs:
        for name, kind, build_request, code in DENIED:
            before = len(victim.services.audit("res=deny", f"uid={BOB}"))
            assert await bob.ask(build_request(victim)) == code, name
            if kind:
                await victim.services.until(
                    lambda before=before, kind=kind: (
                        len(victim.services.audit("res=deny", f"uid={BOB}", f"kind={kind}"))
                        and len(victim.services.audit("res=deny", f"uid={BOB}")) > before
                    )
                )


async def test_at_03_same_user_with_other_group_is_denied(victim: Victim) -> None:
    other = await victim.services.connect_as(1, ANN, 200)
    assert await other.ask(OpenCheckpoint(b"x", 1)) == CsError.ACCESS
    await victim.services.until(
        lambda: victim.services.audit("res=deny", f"uid={ANN}", "gid=200", "kind=checkpoint")
    )


async def test_at_04_read_only_handle_cannot_write(victim: Victim) -> None:
    for bob in victim.bobs:
        handle = (await bob.ask(OpenCheckpoint(b"readable", 1, expect=(Entry(0, uid=ANN),)))).handle
        assert await bob.ask(Overwrite(handle, b"", b"his")) == CsError.ACCESS


async def test_at_05_guessing_handles_fails_and_disconnects(victim: Victim) -> None:
    bob = victim.bobs[0]
    for start in range(0, AIS_INVALID_HANDLES_MAX, 100):
        for handle in range(start, start + 100):
            await bob.begin(Overwrite(handle, b"", b"his"))
        await bob.until(lambda: bob.sequence in bob.responses)
        await bob.send(encode_frame(FrameKind.CONFIRMED, sequence=bob.sequence))
    assert {response.code for response in bob.responses.values()} == {CsError.BAD_HANDLE}
    await bob.begin(Close(1))
    await bob.until_end()
    assert bob.goodbye
    assert victim.services.audit("op=protocol", "res=deny", f"uid={BOB}")


async def test_at_12_claimed_name_does_not_replace_verified_sender(
    victim: Victim,
) -> None:
    everybody = (Entry(ALL_RIGHTS, everybody=True),)
    ann, bob = victim.ann, victim.bobs[1]
    handle = (await ann.ask(evt.OpenChannel(b"open", 7, everybody))).handle
    everything = (evt.Filter(evt.FilterKind.PASS_ALL),)
    await ann.ask(evt.Subscribe(handle, 1, everything, (Entry(0, everybody=True),)))
    sender = (await bob.ask(evt.OpenChannel(b"open", 1, expect=everybody))).handle
    await bob.ask(evt.Publish(sender, (b"p",), b"data", claim=b"root"))
    await ann.until(lambda: ann.notifications)
    event = ann.notifications.pop().event
    assert (event.sender.uid, event.sender.node, event.claim) == (BOB, 2, b"root")


async def test_at_17_unwanted_events_do_not_fill_subscriber_queue(victim: Victim) -> None:
    everybody = (Entry(ALL_RIGHTS, everybody=True),)
    ann, bob = victim.ann, victim.bobs[0]
    handle = (await ann.ask(evt.OpenChannel(b"open", 7, everybody))).handle
    await ann.ask(evt.Subscribe(handle, 1, (evt.Filter(evt.FilterKind.PASS_ALL),)))
    sender = (await bob.ask(evt.OpenChannel(b"open", 1, expect=everybody))).handle
    for _ in range(1_200 // 100):
        numbers = [await bob.begin(evt.Publish(sender, (b"p",), b"his")) for _ in range(100)]
        await bob.until(lambda last=numbers[-1]: last in bob.responses)
        await bob.send(encode_frame(FrameKind.CONFIRMED, sequence=bob.sequence))
    await ann.ask(evt.Publish(handle, (b"p",), b"hers"))
    await ann.until(lambda: ann.notifications)
    assert [notice.event.data for notice in ann.notifications] == [b"hers"]


# -- Admission -------------------------------------------------------------------------------------


async def test_at_01_unadmitted_user_is_rejected_before_handshake(
    pair: Services,
) -> None:
    await pair.start(1, 2, keys=f"admit: uid={ANN}")
    ann, bob = await pair.connect_as(1, ANN), await pair.connect_as(1, BOB)
    await bob.until_end()
    assert bob.goodbye
    assert (bob.goodbye.code, bob.frames) == (CsError.ACCESS, [])
    assert (await ann.ask(OpenCheckpoint(b"x", 7, ATTRIBUTES))).handle
    assert pair.audit("op=connect", "res=deny", f"uid={BOB}")


async def test_at_30_setuid_client_is_rejected(victim: Victim) -> None:
    client = await victim.services.connect_as(1, ANN, real=BOB)
    await client.until_end()
    assert client.goodbye
    assert b"credentials differ" in client.goodbye.reason
    assert victim.services.audit("op=protocol", "res=deny", f"uid={ANN}")


PASS_DESCRIPTOR = """
import array, os, socket, sys
with socket.socket(fileno=0) as test, socket.socket(socket.AF_UNIX) as daemon:
    os.setgid(100); os.setuid(1001)
    daemon.connect(sys.argv[1])
    socket.send_fds(test, [b"x"], [daemon.fileno()])
    test.recv(1)
"""


async def test_at_32_passed_connection_is_closed(victim: Victim) -> None:
    ours, theirs = socket.socketpair()
    path = str(victim.services.path(1))
    with theirs:
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-IS", "-c", PASS_DESCRIPTOR, path, stdin=theirs
        )
    with ours:
        ours.setblocking(False)
        readable = asyncio.Event()
        asyncio.get_running_loop().add_reader(ours, readable.set)
        await readable.wait()
        asyncio.get_running_loop().remove_reader(ours)
        _, (stream,), _, _ = socket.recv_fds(ours, 1, 1)
        thief = RawClient(socket.socket(fileno=stream))
        victim.services.clients.append(thief)
        await thief.send(encode_frame(FrameKind.REQUEST, Unlink(Kind.CHECKPOINT, b"x"), 1))
        await thief.until_end()
    assert thief.goodbye
    assert thief.goodbye.code == CsError.ACCESS
    assert victim.services.audit("op=protocol", "res=deny", f"pid={process.pid}")
    await process.wait()


INHERIT_DESCRIPTOR = """
import os, socket, sys, time
daemon = socket.socket(socket.AF_UNIX)
os.setgid(100); os.setuid(1001)
daemon.connect(sys.argv[1])
with socket.socket(fileno=0) as test:
    parent = os.getpid()
    if os.fork():
        os._exit(0)
    while os.getppid() == parent:
        time.sleep(0.001)
    daemon.sendall(bytes.fromhex(sys.argv[2]))
    while data := daemon.recv(1000):
        test.sendall(data)
"""


async def test_at_33_child_cannot_use_connection_of_exited_parent(
    victim: Victim,
) -> None:
    ours, theirs = socket.socketpair()
    hello = encode_frame(FrameKind.HELLO, Hello()).hex()
    client = RawClient(ours)
    victim.services.clients.append(client)
    with theirs:
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-IS",
            "-c",
            INHERIT_DESCRIPTOR,
            str(victim.services.path(1)),
            hello,
            stdin=theirs,
        )
    await process.wait()
    await client.until_end()
    assert client.goodbye
    assert client.goodbye.code == CsError.ACCESS


FORGE_CREDENTIALS = """
import array, os, socket, struct, sys
with socket.socket(socket.AF_UNIX) as daemon:
    os.setgid(100); os.setuid(1002)
    daemon.connect(sys.argv[1])
    for pid, uid in ((os.getpid(), 0), (1, 1002)):
        root = [(socket.SOL_SOCKET, socket.SCM_CREDENTIALS, struct.pack("iII", pid, uid, 100))]
        try:
            daemon.sendmsg([b"x"], root)
        except PermissionError:
            print("refused")
"""


async def test_at_31_kernel_rejects_forged_credentials(
    victim: Victim,
) -> None:
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-IS", "-c", FORGE_CREDENTIALS, str(victim.services.path(1)), stdout=PIPE
    )
    assert (await process.communicate())[0] == b"refused\n" * 2


async def test_at_41_replicas_recheck_permissions(victim: Victim) -> None:
    """Bob's daemon replicates his request without checking it first."""
    state = victim.services.services[2]._state
    assert state is not None
    assert state.driver is not None
    connections = state.state.connections
    await victim.services.until(lambda: any(connection.node == 2 for connection in connections))
    bob = next(connection for connection in connections if connection.node == 2)
    body = encode_message(Unlink(Kind.CHECKPOINT, b"x"))
    operation = Operation(OperationType.REQUEST, bob, 0, 1000, body=body)
    await state.driver.commit(*pack([encode_operation(operation)]))
    await victim.services.until(
        lambda: len(victim.services.audit("res=deny", f"uid={BOB}", "kind=checkpoint")) == 2
    )


async def test_at_34_user_namespace_root_gains_no_privileges(
    victim: Victim,
) -> None:
    setpriv, unshare = shutil.which("setpriv"), shutil.which("unshare")
    assert setpriv
    assert unshare
    bob = (setpriv, f"--reuid={BOB}", "--regid=100", "--clear-groups")
    root = await victim.services.connect_as(
        1, -1, start=(*bob, unshare, "--user", "--map-root-user")
    )
    assert await root.ask(OpenCheckpoint(b"system/x", 7, ATTRIBUTES)) == CsError.ACCESS
    assert await root.ask(Unlink(Kind.CHECKPOINT, b"x", as_admin=True)) == CsError.ACCESS
    await victim.services.until(
        lambda: victim.services.audit("res=deny", f"uid={BOB}", "op=create", "flags=2")
    )
