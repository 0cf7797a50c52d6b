"""Protection of the host daemon, one test for each rule, with requests made for it."""

import asyncio
import hashlib
import os
import socket
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from tests.fencing.daemon.serving import KEY, TEST, UUID, Machines, Serving
from unisono._base.config.diagnostics import ConfigErrors
from unisono._base.ids import SECOND
from unisono._fencing.core.backend import Inventory, Machine
from unisono._fencing.core.configuration import load
from unisono._fencing.core.proof import Key, KeyRing
from unisono._fencing.core.rates import SourceRates
from unisono._fencing.core.serial_frames import SerialFrames
from unisono._fencing.core.settings import TcpSettings
from unisono._fencing.daemon import agent_stream, local_backend, responder
from unisono._fencing.daemon.config_file import read_configuration
from unisono._fencing.daemon.hypervisors.hypervisor import Stopped
from unisono._fencing.daemon.stream_listener import StreamListener
from unisono._fencing.limits import FENCING_AGE_SECONDS_MAX
from unisono._fencing.wire import protocol
from unisono._fencing.wire.protocol import (
    BLOCK_BYTES,
    DENIED,
    FAMILY_IPV4,
    HOSTLIST,
    OFF,
    REQUEST_BYTES,
    STATUS,
    SUCCESS,
    Request,
    encode_request,
    encode_serial_request,
)

AGENT = "192.0.2.7"
MULTICAST = """
fence_virtd { listener = "multicast"; backend = "null"; MORE }
listeners { multicast { callback_networks = "192.0.2.0/24"; HERE } }
"""
TCP = """
fence_virtd { listener = "tcp"; backend = "null"; MORE }
listeners { tcp { HERE } }
"""
Make = Callable[..., Serving]


def configure(text: str, more: str = "", here: str = "") -> str:
    return text.replace("MORE", more).replace("HERE", here)


def ask(action: int = OFF, domain: str = "test", key: bytes = KEY, **more: Any) -> bytes:
    """A signed request as an agent at AGENT sends it by multicast."""
    fields = {
        "hash_type": 2, "address": socket.inet_aton(AGENT), "port": 1229, "family": FAMILY_IPV4,
        "random": os.urandom(6), "seqno": int.from_bytes(os.urandom(2)),
    } | more  # fmt: skip
    return encode_request(Request(action, domain, **fields), key)


def ask_tcp(action: int = OFF, domain: str = "test", key: bytes = KEY, **more: Any) -> bytes:
    """The same over a connection."""
    return ask(action, domain, key, **{"address": b"", "port": 0, "family": 0} | more)


@pytest.fixture
async def serve() -> AsyncIterator[Make]:
    """Makes listeners; closed when the test ends."""
    made: list[Serving] = []

    def make(configuration: str, *machines: Any, **more: Any) -> Serving:
        made.append(Serving(configuration, *(machines or (TEST,)), **more))
        return made[-1]

    yield make
    for each in made:
        await each.close()


async def converse(serving: Serving, key: bytes = KEY) -> bytes:
    """The agent's part of a multicast request: its result, empty without one."""
    await asyncio.wait_for(serving.connected.wait(), 5)
    serving.connected.clear()
    await serving.prove(key)
    return await serving.read(1)


async def is_dropped(serving: Serving, why: str) -> bool:
    """Whether the last request was dropped for this reason, without a connection or an order."""
    await asyncio.sleep(0)
    return (
        serving.statistics.dropped[why] == 1
        and not serving.called
        and not serving.machines.orders
        and not serving.shared.sessions
    )


# -- A1: the handshake ---------------------------------------------------------------------------


async def test_a1_challenge_of_the_daemon_when_sent_back_then_not_answered(serve: Make) -> None:
    serving = serve(configure(MULTICAST))
    listener = serving.multicast
    listener.received(ask(), AGENT)
    await serving.connected.wait()
    await serving.send(os.urandom(BLOCK_BYTES))
    issued = (await serving.read(2 * BLOCK_BYTES))[BLOCK_BYTES:]
    serving.connected.clear()
    listener.received(ask(), AGENT)  # a second connection, while the first one waits
    await serving.connected.wait()
    await serving.send(issued)
    assert await serving.read(1) == b""
    assert any("challenge of ours back" in line for line in serving.lines)
    assert not serving.machines.orders


async def test_a1_proof_when_wrong_then_nothing_done_told_and_its_source_slowed(
    serve: Make,
) -> None:
    serving = serve(configure(MULTICAST, 'source_rate = "1";'))
    listener = serving.multicast
    for _ in range(2):
        listener.received(ask(), AGENT)
        await serving.connected.wait()
        serving.connected.clear()
        await serving.send(os.urandom(BLOCK_BYTES))
        await serving.read(2 * BLOCK_BYTES)
        await serving.send(os.urandom(BLOCK_BYTES))
        assert await serving.read(1) == b""
    assert serving.statistics.dropped["proof"] == 2
    assert f"Request from {AGENT} over multicast dropped: its answer" in serving.lines[0]
    assert not serving.machines.orders
    listener.received(ask(), AGENT)  # 4 at once would be allowed: two and two failures are these
    assert serving.statistics.dropped["rate"] == 1


# -- A2, A10, A11: keys say who asks ---------------------------------------------------------------


async def test_a2_request_when_signed_with_the_key_of_another_host_then_dropped(
    serve: Make,
) -> None:
    serving = serve(configure(MULTICAST))
    serving.multicast.received(ask(key=b"the key of another host"), AGENT)
    assert await is_dropped(serving, "signature")
    assert "compare the key files" in serving.lines[-1]


OWN_KEYS = """
keys { key = "web1" { key_file = "1"; } key = "web2" { key_file = "2"; } }
groups { group { key = "web1"; uuid = "test"; } group { ip = "192.0.2.7"; uuid = "test"; } }
"""


@pytest.mark.parametrize(("key", "result"), [(b"one", b"\0"), (b"two", b"\3")])
async def test_a10_a11_machine_when_it_has_its_own_key_then_only_its_own_rights(
    serve: Make, key: bytes, result: bytes
) -> None:
    keys = (Key("web1", b"one"), Key("web2", b"two"))
    serving = serve(configure(MULTICAST) + OWN_KEYS, keys=keys)
    serving.multicast.received(ask(key=key), AGENT)
    assert await converse(serving, key) == result
    assert bool(serving.machines.orders) == (result == b"\0")


async def test_machine_when_nobody_knows_which_it_is_then_no_word_about_rights(
    serve: Make,
) -> None:
    serving = serve(f'{configure(TCP)} groups {{ group {{ ip = "{AGENT}"; uuid = "{UUID}"; }} }}')
    serving.machines.fault = "memory does not answer"
    serving.stream.accepted(serving.connection(), AGENT)
    await serving.send(ask_tcp())
    assert await serving.prove()
    assert await serving.read(1) == b"\1"
    assert "not found, but memory does not answer" in serving.lines[-1]


async def test_a10_request_when_from_another_address_than_it_says_then_dropped(
    serve: Make,
) -> None:
    serving = serve(configure(MULTICAST))
    serving.multicast.received(ask(), "192.0.2.8")
    assert await is_dropped(serving, "address")


# -- A3: the signature ---------------------------------------------------------------------------


def changed(data: bytes, place: int, value: int) -> bytes:
    """The same with another byte, signed again."""
    head = data[:place] + bytes((value,)) + data[place + 1 : -BLOCK_BYTES]
    return head + protocol._keyed_hash(2, KEY, head + bytes(BLOCK_BYTES))


@pytest.mark.parametrize("place", [3, 67, 95])
async def test_a3_request_when_an_unused_byte_is_set_then_dropped(serve: Make, place: int) -> None:
    serving = serve(configure(MULTICAST))
    serving.multicast.received(changed(ask(), place, 2), AGENT)
    assert await is_dropped(serving, "malformed")


async def test_a3_request_when_made_for_the_other_transport_then_dropped(serve: Make) -> None:
    serving = serve(configure(MULTICAST))
    serving.multicast.received(ask_tcp(), AGENT)
    assert await is_dropped(serving, "address")
    serving = serve(configure(TCP))
    serving.stream.accepted(serving.connection(), AGENT)
    await serving.send(ask())
    assert await serving.read(1) == b""
    assert serving.statistics.dropped["address"] == 1


def test_a3_key_when_it_has_an_unusual_size_then_warned_of(tmp_path: Path) -> None:
    (tmp_path / "key").write_bytes(KEY)
    (tmp_path / "key").chmod(0o600)
    file = tmp_path / "conf"
    file.write_text(configure(TCP, here='key_file = "key";'))
    (warning,) = read_configuration(file, tmp_path).warnings
    assert "has 32 bytes; a safe key has 4096 random ones" in warning


# -- A4, A5: once, and in time -------------------------------------------------------------------


async def test_a4_request_when_it_comes_again_then_dropped(serve: Make) -> None:
    now = [0]
    serving = serve(configure(MULTICAST), clock=lambda: now[0])
    listener, data = serving.multicast, ask()
    listener.received(data, AGENT)
    assert await converse(serving) == bytes((SUCCESS,))
    now[0] += 3_600 * SECOND
    listener.received(data, AGENT)
    assert serving.statistics.dropped["replayed"] == 1
    assert serving.machines.orders == [("stop", "test")]


async def test_a5_request_when_too_old_then_not_carried_out(serve: Make) -> None:
    now = [0]
    serving = serve(configure(MULTICAST), clock=lambda: now[0])
    serving.multicast.received(ask(), AGENT)
    await serving.connected.wait()
    now[0] += (FENCING_AGE_SECONDS_MAX + 1) * SECOND
    assert await converse(serving) == b"\1"
    assert not serving.machines.orders


async def test_a5_request_when_the_same_port_has_made_another_then_only_that_one_is_answered(
    serve: Make,
) -> None:
    serving = serve(configure(MULTICAST))
    listener = serving.multicast
    listener.received(ask(OFF, seqno=1), AGENT)  # its agent was killed, and the next one listens
    listener.received(ask(STATUS, seqno=2), AGENT)
    assert await converse(serving) == bytes((SUCCESS,))
    assert not serving.machines.orders
    assert len(serving.called) == 1
    listener.received(ask(OFF, seqno=3), AGENT)
    listener.received(ask(STATUS, seqno=4, port=1230), AGENT)
    while len(serving.called) < 3:
        await asyncio.sleep(0)


async def test_a5_agent_when_it_has_given_up_then_nothing_is_begun_for_it(serve: Make) -> None:
    machines, go_on = Machines(TEST), asyncio.Event()
    inventory = machines.inventory

    async def look_slowly() -> Inventory:
        await go_on.wait()
        return await inventory()

    machines.inventory = look_slowly  # type: ignore[method-assign]  # a hypervisor that hangs
    serving = serve(configure(TCP), hypervisor=machines)
    serving.stream.accepted(serving.connection(), AGENT)
    await serving.send(ask_tcp())
    assert await serving.prove()
    while not serving.backend._tasks:
        await asyncio.sleep(0)
    assert serving.agent is not None
    serving.agent.close()
    while serving.shared.sessions or serving.backend._tasks:
        await asyncio.sleep(0)
    go_on.set()
    assert "silent: nobody waits for the answer any more" in serving.lines[-1]
    assert not machines.orders


async def test_a5_hypervisor_when_it_never_ends_then_the_agent_has_an_answer_in_time(
    serve: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(responder, "FENCING_ANSWERING_SECONDS_MAX", 0.02)
    machines, goes_on = Machines(TEST), asyncio.Event()

    async def stop(machine: Machine) -> Stopped:
        await goes_on.wait()
        machines.there.clear()
        return Stopped()

    machines.stop = stop  # type: ignore[method-assign]  # as above
    serving = serve(configure(TCP), hypervisor=machines)
    serving.stream.accepted(serving.connection(), AGENT)
    await serving.send(ask_tcp())
    assert await serving.prove()
    assert await serving.read(1) == b"\1"
    assert "it is not done after 0.02 s" in serving.lines[-1]
    goes_on.set()


async def test_agent_when_it_cannot_be_reached_at_its_first_address_then_at_the_next(
    serve: Make,
) -> None:
    serving = serve(configure(MULTICAST))
    listener = serving.multicast
    serving.unreachable.add(AGENT)
    for _ in range(2):  # the agent repeats it
        for address in (AGENT, "192.0.2.8"):
            listener.received(ask(seqno=1, address=socket.inet_aton(address)), address)
    assert await converse(serving) == bytes((SUCCESS,))
    assert [address for address, _ in serving.called] == [AGENT, "192.0.2.8"]
    assert serving.machines.orders == [("stop", "test")]


async def test_agent_when_it_does_not_want_this_host_then_left_to_others(
    serve: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    passed: list[str] = []

    async def pass_on(request: str) -> None:
        passed.append(request)

    serving = serve(configure(MULTICAST))
    monkeypatch.setattr(serving.backend, "pass_on", pass_on)
    serving.multicast.received(ask(seqno=1), AGENT)
    await serving.connected.wait()
    assert serving.agent is not None
    serving.agent.close()
    while serving.shared.sessions:
        await asyncio.sleep(0)
    assert passed == [f"1/{OFF}/test"]
    assert not serving.machines.orders


# -- A6, A7: nothing without a key, unless somebody says so ----------------------------------------


def test_a6_configuration_when_without_a_key_then_refused(tmp_path: Path) -> None:
    file = tmp_path / "conf"
    file.write_text(configure(TCP, here='key_file = "absent";'))
    with pytest.raises(ConfigErrors, match="absent is missing: copy it from another host, or"):
        read_configuration(file, tmp_path)
    with pytest.raises(ConfigErrors, match="found none, with which requests need no signature"):
        load(configure(TCP, here='hash = "none";'), "conf")


@pytest.mark.parametrize("auth", ["none", "sha1", "sha512"])
@pytest.mark.parametrize("signature", ["none", "sha1", "sha512"])
async def test_a7_hash_and_auth_when_different_then_each_counts_for_itself(
    serve: Make, signature: str, auth: str
) -> None:
    here = f'hash = "{signature}"; auth = "{auth}";'
    serving = serve(configure(TCP, 'insecure = "yes";', here))
    names = ("none", "sha1", "sha256", "sha512")
    serving.stream.accepted(serving.connection(), AGENT)
    await serving.send(ask_tcp(hash_type=names.index(signature), random=bytes(6)))
    if auth != "none":
        assert await serving.prove(auth_type=names.index(auth))
    assert await serving.read(1) == bytes((SUCCESS,))
    warnings = load(configure(TCP, 'insecure = "yes";', here), "conf").warnings
    assert len(warnings) == (signature, auth).count("none")


# -- A8: load ------------------------------------------------------------------------------------


async def test_a8_agent_when_silent_then_holds_up_nobody(serve: Make) -> None:
    serving = serve(configure(TCP))
    listener = serving.stream
    silent = [socket.socketpair() for _ in range(50)]
    try:
        for _, ours in silent:
            ours.setblocking(False)
            listener.accepted(ours, "192.0.2.66")
        listener.accepted(serving.connection(), AGENT)
        await serving.send(ask_tcp())
        assert await serving.prove()
        assert await serving.read(1) == bytes((SUCCESS,))
        assert len(serving.shared.sessions) == 50
    finally:
        for theirs, _ in silent:
            theirs.close()


async def test_a8_handshake_when_drawn_out_then_ended_as_a_whole(
    serve: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(agent_stream, "FENCING_HANDSHAKE_SECONDS_MAX", 0.05)
    serving = serve(configure(MULTICAST))
    serving.multicast.received(ask(), AGENT)
    await serving.connected.wait()
    reading = asyncio.create_task(serving.read(1))
    while not reading.done():  # a byte now and then does not begin a new deadline
        assert serving.agent is not None
        try:
            await serving.send(b"x")
        except OSError:
            break
        await asyncio.sleep(0.01)
    assert await reading == b""
    assert serving.statistics.dropped["proof"] == 1


@pytest.mark.parametrize(
    ("source", "port"),
    [("127.0.0.1", 1229), ("203.0.113.5", 1229), ("192.0.2.255", 1229), (AGENT, 22)],
)
async def test_a8_callback_when_to_an_address_or_port_that_is_no_agents_then_dropped(
    serve: Make, source: str, port: int
) -> None:
    serving = serve(configure(MULTICAST, here='callback_ports = "1229,32768-60999";'))
    serving.multicast.received(ask(address=socket.inet_aton(source), port=port), source)
    assert await is_dropped(serving, "address")


async def test_a8_datagrams_when_somebody_forges_their_source_then_its_own_are_served(
    serve: Make,
) -> None:
    serving = serve(configure(MULTICAST, 'source_rate = "1";'))
    listener = serving.multicast
    for _ in range(9):
        listener.received(ask(key=b"wrong"), AGENT)
    assert serving.statistics.dropped["signature"] == 9
    listener.received(ask(STATUS), AGENT)
    assert await converse(serving) == bytes((SUCCESS,))
    serving.shared.admission.spare = SourceRates(1)
    for _ in range(5):
        listener.received(ask(key=b"wrong"), AGENT)
    assert serving.statistics.dropped["rate"] == 1
    settings = load(configure(TCP), "f").settings.listeners[0]
    assert isinstance(settings, TcpSettings)
    StreamListener(settings, serving.keys, serving.shared).accepted(serving.connection(), AGENT)
    await serving.send(ask_tcp(STATUS))
    assert await converse(serving) == bytes((SUCCESS,))


async def test_a8_source_when_it_sends_too_much_then_dropped_before_any_hash(
    serve: Make,
) -> None:
    serving = serve(configure(MULTICAST, 'source_rate = "1";'))
    serving.shared.admission.spare = SourceRates(1)
    listener = serving.multicast
    for _ in range(9):  # its own four, and four that are for all
        listener.received(ask(key=b"wrong"), AGENT)
    assert serving.statistics.dropped["signature"] == 8
    assert serving.statistics.dropped["rate"] == 1
    listener.received(ask(), "192.0.2.9")  # another one has its own share
    assert serving.statistics.dropped["rate"] == 1


def test_a8_requests_when_tried_with_many_keys_then_each_key_is_hashed_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    begun: list[bytes] = []

    def begin(key: bytes) -> object:
        begun.append(key)
        return hashlib.sha256(key)

    keys = [Key(str(number), bytes((number,)) * 4096) for number in range(9)]
    requests = [ask(key=secret) for secret in (keys[8].secret, keys[0].secret, b"another")]
    monkeypatch.setitem(protocol._hashes, 2, begin)
    ring = KeyRing(keys)
    assert [ring.signer(each, 2) for each in requests] == [keys[8], keys[0], None]
    assert begun == [key.secret for key in keys]


async def test_a8_agent_when_it_signs_too_many_then_dropped(serve: Make) -> None:
    serving = serve(configure(MULTICAST, 'source_rate = "1";'))
    data = ask(STATUS)
    for _ in range(4):  # somebody has recorded the first one
        serving.multicast.received(data, AGENT)
    for _ in range(5):
        serving.multicast.received(ask(STATUS), AGENT)
    assert serving.statistics.dropped["replayed"] == 3
    assert serving.statistics.dropped["rate"] == 2


# -- A9: sizes -----------------------------------------------------------------------------------


@pytest.mark.parametrize("size", [0, 1, REQUEST_BYTES - 1, REQUEST_BYTES + 1])
async def test_a9_datagram_when_of_another_size_then_dropped(serve: Make, size: int) -> None:
    serving = serve(configure(MULTICAST))
    serving.multicast.received((ask() + b"\0")[:size], AGENT)
    assert await is_dropped(serving, "malformed")


async def test_a9_list_when_names_are_long_then_cut_and_every_byte_set(serve: Make) -> None:
    serving = serve(configure(MULTICAST), TEST._replace(name="ü" * 40))
    serving.multicast.received(ask(HOSTLIST, ""), AGENT)
    assert await converse(serving) == b"\xfd"
    record = await serving.read(130)
    assert record[:64] == ("ü" * 31).encode() + b"\0\0"
    assert record[100:128] == bytes(28)
    assert record[129] == 0


# -- A12 to A14 ----------------------------------------------------------------------------------


async def test_a12_keys_when_they_change_then_both_are_accepted(serve: Make) -> None:
    serving = serve(configure(MULTICAST), keys=(Key("", b"new"), Key("", b"old")))
    for key in (b"new", b"old"):
        serving.multicast.received(ask(STATUS, key=key), AGENT)
        assert await converse(serving, key) == bytes((SUCCESS,))


def test_a13_serial_request_when_behind_noise_or_after_a_pause_then_found_whole() -> None:
    frames = SerialFrames()
    frame = encode_serial_request(Request(OFF, "test"))
    assert list(frames.feed(b"noise ab" + frame[:10], 0)) == []
    assert list(frames.feed(frame[10:] + frame, SECOND)) == [frame, frame]
    assert list(frames.feed(frame[:20], 2 * SECOND)) == []
    assert list(frames.feed(frame, 4 * SECOND)) == [frame]  # what came before is too old
    assert frames.skipped == 8 + 20


async def test_a14_secrets_when_compared_then_in_constant_time(
    serve: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    compared = []

    def compare(left: bytes, right: bytes) -> bool:
        compared.append(len(left))
        return left == right

    monkeypatch.setattr(agent_stream, "compare_digest", compare)
    monkeypatch.setattr(protocol, "compare_digest", compare)
    serving = serve(configure(MULTICAST))
    serving.multicast.received(ask(), AGENT)
    assert await converse(serving) == bytes((SUCCESS,))
    assert compared == [BLOCK_BYTES, BLOCK_BYTES]


# -- A16: the meaning of success -----------------------------------------------------------------


async def test_a16_off_when_the_machine_goes_on_then_no_success(
    serve: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(local_backend, "FENCING_OFF_SECONDS_MAX", 0.05)
    machines = Machines(TEST)
    machines.obeys = False
    serving = serve(configure(MULTICAST), hypervisor=machines)
    serving.multicast.received(ask(), AGENT)
    assert await converse(serving) == b"\1"
    assert "it is still on after" in serving.lines[-1]


# -- several hosts, and this host's own machines ---------------------------------------------------


async def test_host_when_it_is_to_be_silent_about_unknown_machines_then_calls_nobody_back(
    serve: Make,
) -> None:
    serving = serve(configure(MULTICAST, 'unknown = "silent";'))
    listener = serving.multicast
    listener.received(ask(STATUS, "elsewhere"), AGENT)
    while serving.shared.sessions:
        await asyncio.sleep(0)
    assert not serving.called
    listener.received(ask(STATUS), AGENT)
    assert await converse(serving) == bytes((SUCCESS,))


VSOCK = """
fence_virtd { listener = "vsock"; backend = "null"; }
groups { group { ip = "5"; uuid = "test"; } }
"""


@pytest.mark.parametrize(("machine", "result"), [("5", SUCCESS), ("6", DENIED)])
async def test_machine_when_it_asks_over_vsock_then_known_by_its_context_id(
    serve: Make, machine: str, result: int
) -> None:
    serving = serve(VSOCK)
    serving.stream.accepted(serving.connection(), machine)
    await serving.send(ask_tcp())
    assert await serving.prove()
    assert await serving.read(1) == bytes((result,))
