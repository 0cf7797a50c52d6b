"""Tests of the shared accept loop. The tests act as the event loop, so no time passes."""

import asyncio
import errno
import socket
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from unisono._os.linux.acceptor import BACKOFF_SECONDS, Acceptor, on_socket_lost
from unisono._os.linux.listen_socket import Listener


class Harness:
    """An acceptor whose listener yields the given errors and then unlimited connections."""

    def __init__(self, *errnos: int, batch_max: int = 4) -> None:
        self.errnos = list(errnos)
        self.loop, self.on_accept, self.on_backoff = Mock(), Mock(), Mock()
        self.acceptor = Acceptor(
            Mock(accept=self._accept),
            self.on_accept,
            batch_max=batch_max,
            on_backoff=self.on_backoff,
            loop=self.loop,
        )

    def _accept(self) -> tuple[Mock, tuple[str, int]]:
        if self.errnos:
            raise OSError(self.errnos.pop(0), "injected")
        return Mock(socket.socket), ("peer", 1)

    @property
    def is_reading(self) -> bool:
        return bool(self.loop.add_reader.call_count > self.loop.remove_reader.call_count)

    def poll(self) -> int:
        """Run one loop iteration and return the number of connections accepted in it."""
        self.on_accept.reset_mock()
        if self.is_reading:
            self.loop.add_reader.call_args.args[1]()
        return int(self.on_accept.call_count)


def test_accepts_non_blocking_sockets_in_batches() -> None:
    harness = Harness()
    harness.acceptor.start()
    assert [harness.poll(), harness.poll()] == [4, 4]
    stream, address = harness.on_accept.call_args.args
    stream.setblocking.assert_called_once_with(False)
    assert address == ("peer", 1)


def test_stops_at_limit_until_restarted() -> None:
    harness = Harness()
    harness.acceptor.start(limit=5)
    assert [harness.poll() for _ in range(3)] == [4, 1, 0]
    harness.acceptor.start(limit=1)
    assert [harness.poll(), harness.poll()] == [1, 0]


@pytest.mark.parametrize("code", [errno.EMFILE, errno.ENFILE, errno.ENOMEM])
def test_backs_off_on_resource_exhaustion_and_keeps_limit(code: int) -> None:
    harness = Harness(code)
    harness.acceptor.start(limit=2)
    assert (harness.poll(), harness.is_reading) == (0, False)
    assert harness.on_backoff.call_args.args[0].errno == code
    delay, resume, *arguments = harness.loop.call_later.call_args.args
    assert delay == BACKOFF_SECONDS
    resume(*arguments)
    assert harness.poll() == 2


def test_aborted_connection_causes_no_backoff() -> None:
    harness = Harness(errno.ECONNABORTED, errno.EAGAIN)
    harness.acceptor.start()
    assert [harness.poll() for _ in range(3)] == [0, 0, 4]
    harness.loop.call_later.assert_not_called()


def test_stop_cancels_backoff_and_is_idempotent() -> None:
    harness = Harness(errno.EMFILE)
    harness.acceptor.start()
    harness.poll()
    harness.acceptor.stop()
    harness.acceptor.stop()
    harness.loop.call_later.return_value.cancel.assert_called_once_with()
    assert harness.loop.remove_reader.call_count == 1


def test_stop_from_callback_ends_batch() -> None:
    harness = Harness()
    harness.on_accept.side_effect = lambda *_: harness.acceptor.stop()
    harness.acceptor.start()
    assert harness.poll() == 1


async def test_lost_socket_is_reported_and_restored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("unisono._os.linux.acceptor.PATH_CHECK_SECONDS", 0.005)
    reports: asyncio.Queue[bool] = asyncio.Queue()
    accepted: asyncio.Queue[socket.socket] = asyncio.Queue()
    path = tmp_path / "run" / "a.sock"
    path.parent.mkdir(0o755)
    with closing(Listener(f"unix:{path}", mode=0o606)) as listener:
        token = on_socket_lost.set(lambda _text, is_restored: reports.put_nowait(is_restored))
        server = Acceptor(listener.socket, lambda stream, _: accepted.put_nowait(stream))
        on_socket_lost.reset(token)
        server.start()
        path.parent.rename(tmp_path / "old")
        assert not await reports.get()
        path.parent.mkdir(0o755)
        assert await reports.get()
        assert path.stat().st_mode & 0o777 == 0o606
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(path))
            (await accepted.get()).close()
        server.stop()
    assert not path.exists()
