"""Tests of key rotation on a running ring, with real nodes, files and the command line."""

import asyncio
import json
import os
import socket
import stat
import tempfile
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

import unisono.engine.driver.keyring_driver
from tests.engine.daemon.conftest import LONG_TIMEOUTS, run_cli
from tests.engine.daemon.other_user import NOBODY, as_nobody
from tests.engine.daemon.test_node_secure import KEY, SecureRing
from tests.support.cases import in_one_test
from unisono import Message
from unisono._base.crypto import derive
from unisono._base.errors import CsError
from unisono._base.ids import SECOND
from unisono._base.log_events import LogEvent
from unisono.engine.client.aio import node as aio
from unisono.engine.config.settings import AccessSettings, SecureSettings
from unisono.engine.driver.key_files import load_authkeys
from unisono.engine.driver.keyring_driver import KeyFiles
from unisono.engine.net.ust.authkeys import Authkey, Authkeys
from unisono.engine.wire import stream_protocol
from unisono.engine.wire.stream_protocol import Verb

NEW = bytes(range(5, 205))
OLD_KEY, NEW_KEY, OTHER_KEY = (Authkey.from_bytes(raw, "") for raw in (KEY, NEW, b"other" * 40))
ROUND = 50


@pytest.fixture
async def ring(tmp_path: Path) -> AsyncIterator[SecureRing]:
    ring = SecureRing(tmp_path, 3)
    yield ring
    ring.close()


async def keyring(ring: SecureRing, node: int, *arguments: str) -> tuple[int, str, str]:
    """Run `unisono auth keyring` against a node and return its exit status, stdout and stderr."""
    verb, *rest = arguments
    return await run_cli("auth", "keyring", verb, "--instance", str(ring.path(node)), *rest)


def key_file(ring: SecureRing, node: int, suffix: str = "") -> Path:
    return ring.path(node) / f"authkey{suffix}"


def new_key(ring: SecureRing) -> str:
    file = ring.directory / "new"
    file.write_bytes(NEW)
    file.chmod(0o400)
    return str(file)


# -- real nodes ------------------------------------------------------------------------------------


@pytest.mark.long
async def test_rotation_under_load_keeps_all_messages_and_the_view(ring):
    ring.start(1, 2, 3, ring=LONG_TIMEOUTS)
    await ring.until_agreed(1, 2, 3)
    views = {
        number: len(node.texts(LogEvent.VIEW_INSTALLED)) for number, node in ring.nodes.items()
    }
    sent = dict.fromkeys((1, 2, 3), 0)
    got: dict[int, list[tuple[int, int]]] = {1: [], 2: [], 3: []}
    done = asyncio.Event()

    async def talk(group, number):
        while not done.is_set():
            for _ in range(ROUND):
                await group.send(b"%d %d" % (number, sent[number]))
                sent[number] += 1
            await asyncio.sleep(0.001)
        await group.send(b"%d -1" % number)

    async def listen(group, number):
        ended = 0
        async for event in group:
            if isinstance(event, Message):
                sender, index = map(int, event.data.split())
                ended += index < 0
                got[number].append((sender, index))
                if ended == 3:
                    return

    async with aio.connect(ring.path(1)) as a, aio.connect(ring.path(2)) as b:
        async with aio.connect(ring.path(3)) as c:
            nodes = {1: a, 2: b, 3: c}
            groups = {number: node.group("load") for number, node in nodes.items()}
            for group in groups.values():
                await group.join()
            async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
                for number, group in groups.items():
                    tasks.create_task(listen(group, number))
                    tasks.create_task(talk(group, number))
                steps = ("install", new_key(ring)), ("use",), ("remove",)
                for node, step in zip((1, 2, 3), steps, strict=True):
                    status, output, errors = await keyring(ring, node, *step)
                    assert status == 0, output + errors
                    await asyncio.sleep(0.1)
                done.set()
    assert min(sent.values()) > 10 * ROUND
    assert got[1] == got[2] == got[3]
    for number, count in sent.items():
        own = [index for sender, index in got[1] if sender == number]
        assert own == [*range(count), -1]
    for number, node in ring.nodes.items():
        assert len(node.texts(LogEvent.VIEW_INSTALLED)) == views[number]
        assert key_file(ring, number).read_bytes() == NEW
        assert stat.S_IMODE(key_file(ring, number).stat().st_mode) == 0o400
        assert not key_file(ring, number, ".next").exists()
        assert not key_file(ring, number, ".previous").exists()


@pytest.mark.long
async def test_restarted_node_catches_up_with_a_rotated_key(ring):
    ring.start(1, 2, 3)
    await ring.until_agreed(1, 2, 3)
    ring.nodes.pop(3).close()
    await ring.until_agreed(1, 2)
    for step in ("install", new_key(ring)), ("use",):
        status, output, _ = await keyring(ring, 1, *step)
        assert status == 0
    assert "absent: node 3" in output
    assert key_file(ring, 3).read_bytes() == KEY
    ring.start(3)
    await ring.until_agreed(1, 2, 3)
    await ring.nodes[3].until(lambda: bool(ring.nodes[3].texts(LogEvent.KEY_USED)))
    assert key_file(ring, 3).read_bytes() == NEW
    status, output, _ = await keyring(ring, 2, "show")
    assert status == 0
    active = [line.split()[1] for line in output.splitlines() if line[:1] in "123"]
    assert active == [derive(NEW, "").fingerprint] * 3


@pytest.mark.long
async def test_node_with_a_retired_key_is_rejected_and_logged(ring):
    ring.start(1, 2, 3)
    await ring.until_agreed(1, 2, 3)
    ring.nodes.pop(3).close()
    await ring.until_agreed(1, 2)
    for step in ("install", new_key(ring)), ("use",), ("remove",):
        status, output, errors = await keyring(ring, 1, *step)
        assert status == 0, errors
    assert "absent: node 3" in output
    assert "by hand" in output
    ring.start(3)
    await ring.until_agreed(3)
    theirs = f"theirs={derive(KEY, '').fingerprint} ours={derive(NEW, '').fingerprint}"
    one, three = ring.nodes[1], ring.nodes[3]
    await one.until(lambda: any(theirs in text for text in one.texts(LogEvent.INVALID_DIGEST)))
    assert "reason=retired-key" in one.texts(LogEvent.INVALID_DIGEST)[0]
    theirs_there = f"theirs={derive(NEW, '').fingerprint} ours={derive(KEY, '').fingerprint}"
    await three.until(lambda: any(theirs_there in t for t in three.texts(LogEvent.INVALID_DIGEST)))
    assert one.status_report()["members"] == [1, 2]


@pytest.mark.long
async def test_command_lists_nodes_that_have_not_acknowledged(ring):
    config = ring.settings(3).transport
    key = "k" * 128
    assert config.secure is not None
    for number in (1, 2):
        ring.write_key(number, key.encode())
    (ring.directory / "conf").write_text("")
    (ring.directory / "conf").chmod(0o600)
    ring.start(1, 2, ring=LONG_TIMEOUTS)
    secure = replace(config.secure, key=key)
    node = ring.make(3, transport=replace(config, secure=secure), ring=LONG_TIMEOUTS)
    node._network._config_file = ring.directory / "conf"
    node.start()
    await ring.until_agreed(1, 2, 3)
    install = asyncio.create_task(keyring(ring, 1, "install", new_key(ring), "--timeout", "100"))
    # A short timeout would race with the ring and the disks, so expire a long one by hand.
    driver = ring.nodes[1]._network.keyring
    pending = driver._rotation._commands._pending
    await ring.until(lambda: pending and pending[0].done == [1, 2])
    await ring.until(lambda: node.texts(LogEvent.KEYS_NOT_STORED))
    pending[0].deadline -= 100 * SECOND
    driver._drain(driver._clock())
    status, output, errors = await install
    assert status == 1
    assert "waiting for node 3\n" in output
    assert "node 3" in errors
    assert "totem.key" in node.texts(LogEvent.KEYS_NOT_STORED)[0]
    status, _, errors = await keyring(ring, 2, "use")
    assert status == 1
    assert "do not have the key yet" in errors


async def test_json_output_contains_only_fingerprints(ring):
    ring.start(1)
    await ring.until_agreed(1)
    await keyring(ring, 1, "install", "--generate")
    status, output, _ = await keyring(ring, 1, "show", "--json")
    assert status == 0
    body = json.loads(output)
    assert body["active"] == derive(KEY, "").fingerprint
    assert body["next"] == derive(key_file(ring, 1, ".next").read_bytes(), "").fingerprint
    assert KEY.hex()[:16] not in output


@pytest.mark.root
async def test_unprivileged_client_cannot_change_keys(ring):
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o711)  # noqa: S103  others must get to the socket in it
        ring.directory = Path(directory)
        ring.make(1, access=AccessSettings(uids=frozenset([NOBODY]))).start()
        await ring.until_agreed(1)
        loop = asyncio.get_running_loop()
        stream = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        with stream:
            with as_nobody():
                stream.connect(str(ring.path(1) / "unisono.sock"))
            question = stream_protocol.encode_keyring(7, Verb.INSTALL, NEW)
            await loop.sock_sendall(stream, stream_protocol.encode_hello() + question)
            received = b""
            async with asyncio.timeout(20):
                while len(frames := stream_protocol.split_frames(memoryview(received))[0]) < 2:
                    received += await loop.sock_recv(stream, 4096)
        welcome, answer = map(stream_protocol.decode_to_client, frames)
        assert isinstance(welcome, stream_protocol.Welcome)
        assert isinstance(answer, stream_protocol.Answer)
        assert answer.error == CsError.ACCESS
        assert not key_file(ring, 1, ".next").exists()


# -- key files -------------------------------------------------------------------------------------

STATES = [
    Authkeys(OLD_KEY),
    Authkeys(OLD_KEY, next=NEW_KEY),
    Authkeys(NEW_KEY, previous=OLD_KEY),
    Authkeys(NEW_KEY, retired=(OLD_KEY.kid,)),
    Authkeys(OLD_KEY, retired=(NEW_KEY.kid,)),
    Authkeys(NEW_KEY, next=OTHER_KEY, previous=OLD_KEY),
]
STEPS = [
    (before, after)
    for before in STATES
    for key in (OLD_KEY, NEW_KEY, OTHER_KEY)
    for after in (before.with_next(key), before.with_active(key), before.with_retired([key.kid]))
    if after != before and key.kid not in before.retired
]


class Crash(Exception):
    """A simulated power failure."""


@in_one_test(("before", "after"), STEPS)
def test_crash_between_writes_leaves_the_old_or_new_key_active(
    tmp_path, monkeypatch, before, after
):
    secure = SecureSettings(key_file=str(tmp_path / "authkey"))
    module = unisono.engine.driver.keyring_driver
    left = [0]
    monkeypatch.undo()  # the cases share the fixture
    monkeypatch.setattr(os, "fsync", lambda _descriptor: None)

    def failing(function):
        def call(*arguments, **options):
            if left[0] == 0:
                raise Crash
            left[0] -= 1
            function(*arguments, **options)

        return call

    monkeypatch.setattr(module, "write_key_file", failing(module.write_key_file))
    monkeypatch.setattr(module, "remove_key_file", failing(module.remove_key_file))
    for survived in range(10):
        left[0] = 100
        for file in tmp_path.iterdir():
            file.unlink()
        KeyFiles(secure, Authkeys(Authkey.from_bytes(b"x" * 200, ""))).store(before)
        files = KeyFiles(secure, load_authkeys(secure, "", tmp_path, single_node=False))
        left[0] = survived
        try:
            files.store(after)
        except Crash:
            found = load_authkeys(secure, "", tmp_path, single_node=False)
            assert found.active in (before.active, after.active)
            kept = [key for key in (found.next, found.previous) if key is not None]
            assert {found.active, *kept} & {before.active}
            assert not {key.kid for key in (found.active, *kept)} & set(found.retired)
        else:
            assert load_authkeys(secure, "", tmp_path, single_node=False) == after
            return
    raise AssertionError("no end")


def test_key_files_are_readable_only_by_their_owner(tmp_path):
    secure = SecureSettings(key_file=str(tmp_path / "authkey"))
    start = Authkeys(Authkey.from_bytes(b"x" * 200, ""))
    KeyFiles(secure, start).store(Authkeys(NEW_KEY, OTHER_KEY, OLD_KEY, (b"abcd",)))
    modes = {file.name: stat.S_IMODE(file.stat().st_mode) for file in tmp_path.iterdir()}
    names = ("authkey", "authkey.next", "authkey.previous", "authkey.retired")
    assert modes == dict.fromkeys(names, 0o400)


def test_missing_key_directory_is_reported(tmp_path):
    secure = SecureSettings(key_file=str(tmp_path / "none" / "authkey"))
    with pytest.raises(FileNotFoundError):
        KeyFiles(secure, Authkeys(OLD_KEY)).store(Authkeys(NEW_KEY))
