"""Tests of the transport-independent connection logic."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from unisono._base.ids import ClientId, Credentials, Pid
from unisono._base.log_events import LogEvent
from unisono._os.linux.endpoint import instance_endpoint
from unisono.engine.ipc.connection import Connection, ConnectionOwner, QbConnection
from unisono.engine.ipc.stream import StreamServer
from unisono.engine.ipc_interface import Service
from unisono.engine.limits import CLIENT_OUTPUT_BYTES_SLOW, CLIENTS_OUTPUT_BYTES_MAX


class NonReadingConnection(Connection):
    """A connection whose client never reads."""

    def start(self) -> None:
        """Do nothing."""

    stop = flush = close = start

    def reply(self, message: object) -> None:
        raise AssertionError(message)

    notify = reply


@pytest.mark.parametrize(
    ("service", "limit"),
    [
        (Service.CPG, CLIENTS_OUTPUT_BYTES_MAX),
        (Service.STREAM, CLIENTS_OUTPUT_BYTES_MAX),
        (Service.CMAP, CLIENT_OUTPUT_BYTES_SLOW),
        (Service.VOTEQUORUM, CLIENT_OUTPUT_BYTES_SLOW),
    ],
)
def test_output_limit_depends_on_service(service: Service, limit: int) -> None:
    owner = Mock(spec=ConnectionOwner, service=service, handler=Mock())
    client = NonReadingConnection(owner, ClientId(1), Credentials(Pid(1), 0, 0))
    client.count_output(limit)
    owner.drop.assert_not_called()
    client.count_output(1)
    assert owner.drop.call_args.args[1] is LogEvent.CLIENT_TOO_SLOW
    assert owner.handler.submit.called == (service in (Service.CPG, Service.STREAM))


class QueueingConnection(QbConnection):
    """A libqb connection that only queues its events."""

    paths, kind = (b"", b"", b""), 0

    def start(self) -> None:
        """Do nothing."""

    stop = flush = close = start


def queueing_connection() -> tuple[Mock, QueueingConnection]:
    owner = Mock(spec=ConnectionOwner, service=Service.CPG, handler=Mock())
    client = QueueingConnection(owner, Mock(), ClientId(1), Credentials(Pid(1), 0, 0), 10)
    owner.drop.side_effect = lambda *_: setattr(client, "alive", False)
    return owner, client


@pytest.mark.parametrize("is_behind", [False, True])
def test_run_of_events_is_counted_and_copied_for_a_backlog(is_behind: bool) -> None:
    _, client = queueing_connection()
    client.is_behind = is_behind
    client.notify_all([(b"h", memoryview(b"one")), (b"h", memoryview(b"three"))])
    assert [(size, b"".join(pieces)) for size, pieces in client.events] == [
        (4, b"hone"),
        (6, b"hthree"),
    ]
    assert client.output_bytes == 10
    assert {type(pieces[-1]) for _, pieces in client.events} == {bytes if is_behind else memoryview}


def test_run_of_events_stops_at_one_that_is_too_large() -> None:
    owner, client = queueing_connection()
    client.notify_all([(b"h", b"one"), (b"h", bytes(10)), (b"h", b"two")])
    assert owner.drop.call_args.args[1] is LogEvent.CLIENT_MALFORMED
    assert len(client.events) == 1


class StalledConnection(NonReadingConnection):
    """A connection that asks for a retry on every flush."""

    def flush(self) -> None:
        self.owner.retry(self)


def test_stalled_client_is_retried_less_often_after_a_second(
    tmp_path: Path,
) -> None:
    server = StreamServer(Service.STREAM, instance_endpoint(tmp_path, "s"), Mock())
    server.loop = Mock()
    client = StalledConnection(server, ClientId(1), Credentials(Pid(1), 0, 0))
    client.flush()
    pauses = []
    for _ in range(300):
        pause, callback = server.loop.call_later.call_args.args
        pauses.append(pause)
        callback()
    assert pauses[:4] == [0.001, 0.002, 0.005, 0.005]
    assert sum(pause < 0.05 for pause in pauses) < 210
    client.flush = lambda: None  # type: ignore[method-assign]  # the client has caught up or disconnected
    server.loop.call_later.call_args.args[1]()
    server.retry(client)
    assert server.loop.call_later.call_args.args[0] == 0.001
