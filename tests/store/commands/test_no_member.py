"""With no member selected and none to be expected, clients give the remedy without waiting.

The timeouts are far longer than a test may take, so a client that waits fails its test.
"""

import asyncio
import socket
import traceback
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

import unisono
from tests.rigs.processes.members import SECONDS_MAX, command, member
from unisono import blocking
from unisono._os.linux.endpoint import Endpoint
from unisono.contrib import _common
from unisono.contrib._celery.store import CeleryStore
from unisono.engine.client import discovery
from unisono.engine.client.aio import node as aio_node
from unisono.engine.client.sync import node as sync_node
from unisono.store.client import url as urls

START = "No member is selected. Start one with `unisono member`, then: export UNISONO_URL=unix:"
SELECT = "No member is selected. Yours is running: export UNISONO_URL=unix:"
FOREVER = 86_400


@pytest.fixture(autouse=True)
def host(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Provide the directory of a host on which nothing has ever run."""

    def refuse(*_arguments: object) -> None:
        raise unisono.ConnectionLost("no daemon")

    with TemporaryDirectory() as name:
        root = Path(name)
        (root / "unisono-member").mkdir(0o700)
        monkeypatch.setattr(urls, "MEMBER_RUN_DIR", root / "run")
        monkeypatch.setattr(urls, "MEMBER_STATE_DIR", root / "state")
        monkeypatch.setattr(
            discovery, "stream_endpoint", lambda _: Endpoint("a", root / "unisonod")
        )
        monkeypatch.setattr(
            discovery, "libqb_endpoint", lambda *_: Endpoint("b", root / "corosync")
        )
        for module in (aio_node, sync_node):
            monkeypatch.setattr(module, "open_session", refuse)
        monkeypatch.setenv("XDG_RUNTIME_DIR", name)
        monkeypatch.setenv("STATE_DIRECTORY", name)
        for variable in ("URL", "TEST_URL", "INSTANCE", "MEMBER_DATA_DIR"):
            monkeypatch.delenv(f"UNISONO_{variable}", raising=False)
        yield root


def listen(path: Path) -> socket.socket:
    return socket.create_server(str(path), family=socket.AF_UNIX)


@pytest.mark.parametrize(
    "words",
    [
        f"data get config colour --timeout={FOREVER}",
        f"data watch config --url=unisono:// --timeout={FOREVER}",
        f"admin objects --timeout={FOREVER}",
        f"admin ready --timeout={FOREVER}",
        f"lock job --timeout={FOREVER} -- true",
        "auth keyring show",
        "blackbox",
        "doctor",
        "metrics",
        "status",
    ],
)
def test_first_line_of_a_command_is_the_remedy(host: Path, words: str) -> None:
    with listen(host / "unisono-member" / "member.sock"):
        result = command(*words.split())
    first = result.stderr.splitlines()[0]
    assert result.returncode
    assert first.endswith(f": {SELECT}") and len(first) < 120


@pytest.mark.parametrize("words", ["auth keyring show", "blackbox", "doctor", "metrics", "status"])
def test_node_whose_daemon_is_down_is_not_told_to_start_a_member(host: Path, words: str) -> None:
    assert START in command(*words.split()).stderr
    (host / "ringid_1").touch()
    result = command(*words.split())
    assert result.returncode and "No member is selected" not in result.stderr
    with listen(host / "unisono-member" / "member.sock"):
        assert command(*words.split()).stderr.splitlines()[0].endswith(SELECT)


def test_socket_of_a_killed_member_does_not_count_as_running(host: Path) -> None:
    listen(host / "unisono-member" / "member.sock").close()
    assert command("data", "get", "config").stderr == f"unisono data get: {START}\n"


async def test_entering_a_connection_raises_the_remedy_with_a_short_traceback() -> None:
    def enter() -> None:
        with pytest.raises(unisono.ConnectionLost) as raised, blocking.connect(timeout=FOREVER):
            pass
        failures.append(raised.value)

    with pytest.raises(unisono.ConnectionLost) as raised:
        async with unisono.connect(timeout=FOREVER):
            pass
    failures = [raised.value]
    await asyncio.to_thread(enter)
    for error in failures:
        assert str(error) == START
        text = "".join(traceback.format_exception(error))
        assert len(text.splitlines()) < 20 and "For process groups: no daemon" in text


async def test_every_call_raises_the_remedy() -> None:
    cluster = unisono.connect("unisono://", timeout=None)
    counter = await cluster.open("visits", unisono.Counter)
    try:
        for call in counter.get, counter.add, cluster.lock("job").acquire, cluster.ready:
            with pytest.raises(unisono.Unavailable) as raised:
                await call()
            assert str(raised.value) == START
    finally:
        await cluster.close()


def test_adapters_raise_the_remedy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_common, "find_test_url", None)
    with closing(CeleryStore(f"unisono://?timeout={FOREVER}", {}).cluster) as cluster:
        with pytest.raises(unisono.Unavailable) as raised:
            cluster.open("visits", blocking.Counter).add()
        _common.close_connections()
    assert str(raised.value) == START


@pytest.mark.parametrize("sign", ["daemon:", "unix:", "run", "state", "unisonod", "corosync"])
def test_member_is_awaited_if_it_is_selected_or_the_host_may_be_starting_it(
    host: Path, monkeypatch: pytest.MonkeyPatch, sign: str
) -> None:
    with ExitStack() as stack:
        if sign.endswith(":"):
            monkeypatch.setenv("UNISONO_URL", sign)
        elif sign in {"run", "state"}:
            (host / sign).mkdir()
        else:
            stack.enter_context(listen(host / sign))
        cluster = stack.enter_context(closing(blocking.connect(timeout=0.1)))
        with pytest.raises(unisono.Unavailable, match=r"^the call timed out"):
            cluster.open("visits", blocking.Counter).get()


@pytest.mark.long
def test_client_that_has_failed_finds_a_member_that_starts_later(host: Path) -> None:
    with closing(blocking.connect(timeout=SECONDS_MAX)) as cluster:
        visits = cluster.open("visits", blocking.Counter)
        with pytest.raises(unisono.Unavailable, match=r"^No member is selected"):
            visits.add()
        (host / "run").mkdir(0o700)
        with member("--serve", f"unix:{host}/run/member.sock"):
            assert visits.add() == 1
