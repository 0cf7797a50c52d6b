"""What all connections have in common, without a transport."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from unisono._base.ids import ClientId, Pid
from unisono._base.ipc_interface import Credentials, Service
from unisono._base.log_events import LogEvent
from unisono._engine.ipc.connection import Connection, Owner
from unisono._engine.ipc.stream import StreamServer
from unisono._engine.limits import CLIENT_OUTPUT_BYTES_MAX, CLIENT_OUTPUT_BYTES_SLOW
from unisono._linux.qb.endpoint import instance_endpoint


class Unread(Connection):
    """A client that takes nothing."""

    def start(self) -> None:
        """It sends nothing."""

    stop = flush = close = start

    def reply(self, message: object) -> None:
        raise AssertionError(message)

    notify = reply


@pytest.mark.parametrize(
    ("service", "most"),
    [
        (Service.CPG, CLIENT_OUTPUT_BYTES_MAX),
        (Service.STREAM, CLIENT_OUTPUT_BYTES_MAX),
        (Service.CMAP, CLIENT_OUTPUT_BYTES_SLOW),
        (Service.VOTEQUORUM, CLIENT_OUTPUT_BYTES_SLOW),
    ],
)
def test_client_when_it_reads_nothing_then_it_is_dropped_early_unless_senders_wait_for_it(
    service: Service, most: int
) -> None:
    owner = Mock(spec=Owner, service=service, handler=Mock())
    client = Unread(owner, ClientId(1), Credentials(Pid(1), 0, 0))
    client.queued(most)
    owner.drop.assert_not_called()
    client.queued(1)
    assert owner.drop.call_args.args[1] is LogEvent.CLIENT_TOO_SLOW
    assert owner.handler.submit.called == (service in (Service.CPG, Service.STREAM))


class Stopped(Unread):
    """Its server is to look for space again and again."""

    def flush(self) -> None:
        self.owner.retry(self)


def test_client_when_it_takes_nothing_for_a_second_then_it_is_looked_at_less_often(
    tmp_path: Path,
) -> None:
    server = StreamServer(Service.STREAM, instance_endpoint(tmp_path, "s"), Mock())
    server.loop = Mock()
    client = Stopped(server, ClientId(1), Credentials(Pid(1), 0, 0))
    client.flush()
    pauses = []
    for _ in range(300):
        pause, look = server.loop.call_later.call_args.args
        pauses.append(pause)
        look()
    assert pauses[:4] == [0.001, 0.002, 0.005, 0.005]
    assert sum(pause < 0.05 for pause in pauses) < 210
    client.flush = lambda: None  # type: ignore[method-assign]  # it has read, or it has gone
    server.loop.call_later.call_args.args[1]()
    server.retry(client)
    assert server.loop.call_later.call_args.args[0] == 0.001
