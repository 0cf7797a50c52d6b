"""Tests of the reads that bypass the log."""

import pytest
from msgspec import msgpack

from tests.replicated.protocol.builders import record, voters
from tests.replicated.protocol.test_replica import VIEW, Harness
from unisono._base.errors import CommitUnknown
from unisono.replicated._log.protocol.messages import Request, StartViewChange
from unisono.replicated._log.protocol.read_index import CheckView, ReadIndex, ViewOk, choose_peers


class Reader:
    """Replica a in an established view with b and c."""

    def __init__(self) -> None:
        self.replica = Harness().establish()
        self.sent: list[tuple[str, CheckView | ViewOk]] = []
        self.done: list[CommitUnknown | None] = []
        self.index = ReadIndex(self.replica.core, self._send)

    def _send(self, node: int, data: bytes) -> None:
        self.sent.append((chr(node), msgpack.decode(data, type=CheckView | ViewOk)))

    def read(self) -> bool:
        return self.index.try_read(self.done.append)

    def deliver(self, message: CheckView | ViewOk) -> None:
        self.index.receive(msgpack.encode(message), ord("b"))


def test_read_needs_one_confirmation_and_no_log_entry() -> None:
    reader = Reader()
    assert reader.read()
    assert (reader.sent, reader.done) == ([("b", CheckView(VIEW, 0))], [])
    reader.deliver(ViewOk(VIEW, 0, b"b"))
    reader.deliver(ViewOk(VIEW, 0, b"b"))
    assert reader.done == [None]
    assert not reader.replica.core.client.pending
    assert reader.replica.core.take_transaction() is None


def test_only_a_fresh_confirmation_by_the_voter_counts() -> None:
    reader = Reader()
    reader.read()
    reader.deliver(ViewOk(VIEW, 0, b"b"))
    reader.read()
    for message in ViewOk(VIEW, 0, b"b"), ViewOk(b"other", 1, b"b"), ViewOk(VIEW, 1, b"spare"):
        reader.deliver(message)
    reader.index.receive(b"\xc1", ord("b"))
    assert reader.done == [None]


def test_replica_confirms_only_the_view_that_it_is_in() -> None:
    reader = Reader()
    reader.deliver(CheckView(b"view 4", 1))
    reader.deliver(CheckView(VIEW, 2))
    reader.replica.deliver(StartViewChange(b"view 6", 6))
    reader.deliver(CheckView(VIEW, 3))
    assert reader.sent == [("b", ViewOk(VIEW, 2, b"a"))]
    assert not reader.read()


def test_uncommitted_entry_forces_the_log() -> None:
    """Another replica may know that the entry is committed, and may have said so."""
    reader = Reader()
    reader.replica.deliver(Request(VIEW, 1, b"write"))
    assert not reader.read()
    reader.replica.acknowledge("abc")
    assert reader.read()


def test_own_pending_write_forces_the_log() -> None:
    reader = Reader()
    reader.replica.core.client.submit((b"write",), lambda _: None)
    assert not reader.read()


def test_damaged_replica_does_not_read() -> None:
    reader = Reader()
    reader.read()
    reader.replica.core.discard_state()
    reader.deliver(ViewOk(VIEW, 0, b"b"))
    assert not reader.read()
    assert not reader.done


def test_unconfirmed_read_is_returned_after_a_full_tick() -> None:
    reader = Reader()
    reader.read()
    assert reader.index.tick() == []
    assert reader.index.tick() == [reader.done.append]
    reader.deliver(ViewOk(VIEW, 0, b"b"))
    assert not reader.done


@pytest.mark.parametrize(
    ("names", "present", "reader", "asked"),
    [
        ("a", "a", "a", ""),
        ("abc", "abc", "c", "a"),
        ("abc", "asbc", "a", "b"),
        ("abc", "asbc", "s", "bc"),
        ("abcd", "abcd", "a", "bc"),
    ],
)
def test_peers_complete_a_quorum(names: str, present: str, reader: str, asked: str) -> None:
    peers = choose_peers(record(1, voters(names), present), reader.encode())
    assert peers == {name.encode(): ord(name) for name in asked}
