"""Tests of how the services authorise keyring requests and forward keyring messages."""

import json
from dataclasses import replace
from itertools import product

from tests.engine.services.bus import Bus, Node, StreamClient, cluster, settings
from tests.support.cases import in_one_test
from unisono._base.errors import CsError
from unisono._base.ids import NodeId, RingId, RingSeq, Seq
from unisono.engine.config.settings import UST, SecureSettings
from unisono.engine.ring_interface import (
    ConfigurationChanged,
    ConfigurationKind,
    Delivered,
    KeyringDelivered,
    KeyringRequested,
    KeyringView,
)
from unisono.engine.services import ServiceManager
from unisono.engine.wire import stream_protocol as stream
from unisono.engine.wire.service.extension import encode_keyring
from unisono.engine.wire.service.header import GROUP_EXTENSION

RING = RingId(NodeId(1), RingSeq(4))
REQUEST = stream.encode_keyring(7, stream.Verb.INSTALL, b"k" * 200, force=True, timeout_ms=9)


def secure_node() -> Node:
    """Return a node that uses the secure transport."""
    plain = settings(1)
    transport = replace(plain.transport, kind=UST, secure=SecureSettings(links=()))
    return Node(1, ServiceManager(replace(plain, transport=transport), owner=1000))


def keyring_effects(node: Node) -> list[object]:
    kinds = KeyringRequested | KeyringDelivered | KeyringView
    return [effect for effect in node.effects if isinstance(effect, kinds)]


def user(node: Node, uid: int) -> StreamClient:
    """Return a stream client that runs as `uid`."""

    class User(StreamClient):
        pass

    User.uid = uid
    return User(Bus([node]), node)


def message(body: bytes, group: bytes = GROUP_EXTENSION) -> Delivered:
    return Delivered(NodeId(2), group, memoryview(encode_keyring(body)), RING, Seq(1))


def test_keyring_messages_and_views_stay_in_order() -> None:
    node = secure_node()
    members = NodeId(1), NodeId(2)
    node.take(message(b"before"))
    for kind in ConfigurationKind:
        node.take(ConfigurationChanged(kind, RING, members, (), ()))
    node.take(message(b"after"))
    assert keyring_effects(node) == [
        KeyringDelivered(NodeId(2), b"before"),
        KeyringView(members),
        KeyringDelivered(NodeId(2), b"after"),
    ]


def test_request_is_forwarded_and_repr_hides_key() -> None:
    node = secure_node()
    client = user(node, 1000)
    assert client.ask(REQUEST) is None
    (asked,) = keyring_effects(node)
    verb = stream.Verb.INSTALL
    assert asked == KeyringRequested(client.id, 7, verb, True, 9, b"k" * 200)
    assert "kkkk" not in repr(asked)


def test_request_without_keyring_is_not_supported() -> None:
    bus = cluster(1)
    client = bus.stream_client(1)
    reply = client.ask(REQUEST)
    assert reply is not None
    answer = stream.decode_to_client(memoryview(reply))
    assert isinstance(answer, stream.Answer)
    assert answer.error == CsError.NOT_SUPPORTED


def test_request_before_hello_disconnects_client() -> None:
    class NoHelloClient(StreamClient):
        def send_hello(self) -> None: ...

    node = secure_node()
    client = NoHelloClient(Bus([node]), node)
    assert client.ask(REQUEST) is None
    assert client.is_dropped
    assert keyring_effects(node) == []


@in_one_test(("uid", "verb"), product([0, 1000, 1001], [*stream.Verb, 99]))
def test_only_root_and_owner_may_change_keys(uid: int, verb: int) -> None:
    node = secure_node()
    reply = user(node, uid).ask(stream.encode_keyring(7, verb, b""))
    if uid != 1001 or verb == stream.Verb.SHOW:
        assert reply is None
        assert len(keyring_effects(node)) == 1
    else:
        assert keyring_effects(node) == []
        assert reply is not None
        answer = stream.decode_to_client(memoryview(reply))
        assert isinstance(answer, stream.Answer)
        assert answer.error == CsError.ACCESS
        assert "root" in json.loads(bytes(answer.body))["text"]
