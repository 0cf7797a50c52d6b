"""Tests for listening on loopback addresses and Unix socket paths."""

import fcntl
import os
import socket
import stat
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.support.cases import in_one_test
from unisono._base.errors import UsageError
from unisono._os.linux.listen_socket import BACKLOG, Listener, ListenError

Listen = Callable[[str], Listener]
OPEN_AND_DIE = "import os, sys; from unisono._os.linux.listen_socket import Listener; "
OPEN_AND_DIE += "Listener(sys.argv[1]); os._exit(0)"


@pytest.fixture
def listen() -> Iterator[Listen]:
    """Provide a function that opens listeners, and close them after the test."""
    with ExitStack() as stack:

        def opened(address: str) -> Listener:
            return stack.enter_context(closing(Listener(address)))

        yield opened


def _connect(path: Path) -> socket.socket:
    stream = socket.socket(socket.AF_UNIX)
    stream.connect(str(path))
    return stream


@pytest.mark.parametrize(
    ("address", "display_address"),
    [("127.0.0.1:0", "http://127.0.0.1:"), ("127.9.8.7:0", "http://127.9.8.7:"),
     ("[::1]:0", "http://[::1]:")],
)  # fmt: skip
def test_loopback_listener_reports_its_port(
    listen: Listen, address: str, display_address: str
) -> None:
    listener = listen(address)
    port = listener.socket.getsockname()[1]
    assert listener.display_address == f"{display_address}{port}"
    with socket.create_connection((address.rpartition(":")[0].strip("[]"), port)):
        assert listener.socket.accept()[0].close() is None


@in_one_test(
    ("address", "message"),
    [
        ("0.0.0.0:9166", "only loopback"),
        ("[::]:9166", "only loopback"),
        ("192.0.2.1:9166", "only loopback"),
        ("[2001:db8::1]:9166", "only loopback"),
        ("[::ffff:127.0.0.1]:9166", "only loopback"),
        ("localhost:9166", "not a numeric address"),
        (":9166", "not a numeric address"),
        ("127.0.0.1:", "use unix:PATH"),
        ("127.0.0.1:66000", "use unix:PATH"),
        ("127.0.0.1:-1", "use unix:PATH"),
        ("127.0.0.1:\u0665", "use unix:PATH"),
        ("9166", "use unix:PATH"),
        ("unix:", "path is missing"),
    ],
)
def test_non_loopback_address_is_rejected(address: str, message: str) -> None:
    with pytest.raises(UsageError, match=message):
        Listener(address)


def test_port_in_use_is_rejected(listen: Listen) -> None:
    address = listen("127.0.0.1:0").display_address.removeprefix("http://")
    with pytest.raises(ListenError, match="in use"):
        Listener(address)


def test_unix_socket_is_group_accessible_and_removed_on_close(
    listen: Listen, tmp_path: Path
) -> None:
    path = tmp_path / "socket"
    listener = listen(f"unix:{path}")
    mode = path.lstat().st_mode
    assert stat.S_ISSOCK(mode)
    assert stat.S_IMODE(mode) == 0o660
    _connect(path).close()
    listener.close()
    assert os.listdir(tmp_path) == []


def test_stale_socket_is_replaced(listen: Listen, tmp_path: Path) -> None:
    path = tmp_path / "socket"
    subprocess.run([sys.executable, "-c", OPEN_AND_DIE, f"unix:{path}"], check=True)
    with pytest.raises(ConnectionRefusedError), closing(socket.socket(socket.AF_UNIX)) as stream:
        stream.connect(str(path))
    listen(f"unix:{path}")
    _connect(path).close()
    assert os.listdir(tmp_path) == ["socket"]


def test_socket_of_running_server_is_not_replaced(listen: Listen, tmp_path: Path) -> None:
    path = tmp_path / "socket"
    listen(f"unix:{path}")
    with pytest.raises(ListenError, match="another server is listening"):
        Listener(f"unix:{path}")
    _connect(path).close()
    assert os.listdir(tmp_path) == ["socket"]


def test_socket_with_full_backlog_is_not_replaced(listen: Listen, tmp_path: Path) -> None:
    path = tmp_path / "socket"
    listen(f"unix:{path}")
    with ExitStack() as stack:
        for _ in range(BACKLOG + 1):
            stack.enter_context(_connect(path))
        with pytest.raises(ListenError, match="another server is listening"):
            Listener(f"unix:{path}")


@pytest.mark.parametrize("kind", ["file", "directory", "link"])
def test_path_that_is_not_a_socket_is_left_untouched(tmp_path: Path, kind: str) -> None:
    path = tmp_path / "place"
    if kind == "file":
        path.write_text("mine")
    elif kind == "directory":
        path.mkdir()
    else:
        path.symlink_to("elsewhere")
    before = path.lstat()
    with pytest.raises(ListenError, match="not a socket"):
        Listener(f"unix:{path}")
    assert path.lstat() == before


def test_concurrent_start_on_same_socket_is_rejected(tmp_path: Path) -> None:
    with (tmp_path / "socket.starting").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        with pytest.raises(ListenError, match="another server is starting"):
            Listener(f"unix:{tmp_path}/socket")
    Listener(f"unix:{tmp_path}/socket").close()
    assert os.listdir(tmp_path) == []


def test_reader_of_the_directory_cannot_prevent_the_start(tmp_path: Path) -> None:
    directory = os.open(tmp_path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(directory, fcntl.LOCK_EX)
        Listener(f"unix:{tmp_path}/socket").close()
    finally:
        os.close(directory)


def test_unusable_path_reports_the_reason(tmp_path: Path) -> None:
    with pytest.raises(ListenError, match="No such file"):
        Listener(f"unix:{tmp_path}/nowhere/socket")
    with pytest.raises(ListenError, match="too long"):
        Listener(f"unix:{tmp_path}/{'x' * 100}")
    assert os.listdir(tmp_path) == []


def test_close_keeps_socket_of_new_owner(listen: Listen, tmp_path: Path) -> None:
    path = tmp_path / "socket"
    first = listen(f"unix:{path}")
    path.unlink()
    listen(f"unix:{path}")
    first.close()
    _connect(path).close()
