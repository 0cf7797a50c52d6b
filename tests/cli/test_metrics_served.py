"""Tests that run `unisono metrics --listen` as a process."""

import os
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path

import pytest

from tests.cli.scrapes import (
    NAMES,
    OPENMETRICS,
    SECONDS_MAX,
    MetricsServer,
    Values,
    parse_openmetrics,
    query_status,
    read_values,
    run_metrics,
    run_server,
)
from tests.support.cases import in_one_test
from unisono import Message, blocking
from unisono._daemon import http_server
from unisono._daemon.http_server import (
    HTTP_REQUEST_BYTES_MAX,
    HTTP_REQUEST_SECONDS_MAX,
    HTTP_REQUESTS_MAX,
)
from unisono._daemon.metrics import Kind
from unisono.cli import metrics
from unisono.cli.demo.local_cluster import Daemon, configuration, free_network, make_key

FLOOD_MESSAGES = 50
SCRAPE = b"GET /metrics HTTP/1.1\r\nHost: a\r\n"


@pytest.fixture
def server(tmp_path: Path) -> Iterator[MetricsServer]:
    """Run a metrics server whose daemon is not running."""
    with run_server("127.0.0.1:0", tmp_path) as server:
        yield server


@pytest.mark.parametrize("listen", ["127.0.0.1:0", "[::1]:0", "unix"])
@pytest.mark.parametrize("stop_signal", [signal.SIGTERM, signal.SIGINT])
@pytest.mark.long
def test_server_serves_both_formats_and_exits_cleanly(
    instance: Path, tmp_path: Path, listen: str, stop_signal: int
) -> None:
    path = tmp_path / "metrics.sock"
    with run_server(
        f"unix:{path}" if listen == "unix" else listen, instance, stop_signal
    ) as server:
        response, text = server.get()
        assert response.headers["Content-Type"].startswith("text/plain; version=0.0.4")
        values = read_values(text)
        assert values["unisono_up",] == 1
        assert values["unisono_members",] == 1
        response, text = server.get(Accept=OPENMETRICS)
        assert response.headers["Content-Type"].startswith("application/openmetrics-text")
        assert set(read_values(text, parse_openmetrics)) == set(values)
        assert text.endswith("# EOF\n")
        assert path.exists() == (listen == "unix")
    assert not path.exists()


@pytest.mark.long
def test_counters_never_decrease_under_load(pair: Path) -> None:
    stop = threading.Event()

    def flood() -> None:
        with blocking.connect(pair) as node, node.group("flood") as group:
            events = iter(group)
            while not stop.is_set():
                for _ in range(FLOOD_MESSAGES):
                    group.send(bytes(200))
                seen = 0
                while seen < FLOOD_MESSAGES:
                    seen += isinstance(next(events), Message)

    with run_server("127.0.0.1:0", pair) as server:
        thread = threading.Thread(target=flood)
        thread.start()
        try:
            # Scrapes in quick succession get the same cached answer, so their number is not enough.
            scrapes, deadline = [server.scrape()], time.monotonic() + SECONDS_MAX
            counters = (
                ("unisono_ring_messages_sent_total",),
                ("unisono_deliveries_total", "batches"),
            )
            while len(scrapes) < 30 or any(
                len({scrape[name] for scrape in scrapes if name in scrape}) < 3 for name in counters
            ):
                assert time.monotonic() < deadline, "the counters have not grown"
                scrapes.append(server.scrape())
        finally:
            stop.set()
            thread.join()
    grew = set()
    for before, after in pairwise(scrapes):
        for name, value in before.items():
            if NAMES[name[0]].kind is Kind.COUNTER:
                assert after[name] >= value, name
                grew |= {name} if after[name] > value else set()
    assert ("unisono_ring_messages_sent_total",) in grew
    assert ("unisono_deliveries_total", "batches") in grew


@pytest.mark.long
def test_frequent_scrapes_are_rate_limited(instance: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metrics, "DAEMON_TIMEOUT_SECONDS", SECONDS_MAX)
    monkeypatch.setattr(http_server, "HTTP_REQUEST_SECONDS_MAX", SECONDS_MAX)
    with run_server("127.0.0.1:0", instance) as server:
        arguments = "unisono_log_events_total", "client_connected"
        start = time.monotonic()
        first = server.scrape()[arguments]
        for _ in range(60):
            last = server.scrape()[arguments]
        assert last - first <= (time.monotonic() - start) / 0.1 + 1


@pytest.mark.long
def test_up_metric_follows_daemon_restart(tmp_path: Path) -> None:
    daemon = Daemon(tmp_path / "n0", 0, configuration(1, free_network(1), make_key(tmp_path)))
    with ExitStack() as stack:
        stack.callback(daemon.stop)
        daemon.start()
        server = stack.enter_context(run_server("127.0.0.1:0", tmp_path / "n0"))
        _await_up(server, 1.0)
        daemon.kill()
        values = _await_up(server, 0.0)
        assert values == {("unisono_up",): 0.0}
        daemon.start()
        assert len(_await_up(server, 1.0)) > 1
        lines = [server.line() for _ in range(2)]
        while "responding again" not in lines[-1]:
            lines.append(server.line())
        assert len(lines) <= 4  # two lines per outage, however many scrapes
        assert "cannot query the daemon: " in lines[-2]


def _await_up(server: MetricsServer, expected: float, stopped_pid: int = 0) -> Values:
    deadline = time.monotonic() + SECONDS_MAX
    while True:
        if stopped_pid:  # any SIGCONT would undo a single signal
            os.kill(stopped_pid, signal.SIGSTOP)
        values = server.scrape()
        if values["unisono_up",] == expected:
            return values
        assert time.monotonic() < deadline
        time.sleep(0.02)


@pytest.mark.long
def test_hung_daemon_is_reported_as_down(instance: Path) -> None:
    with run_server("127.0.0.1:0", instance) as server:
        assert server.scrape()["unisono_up",] == 1
        pid = query_status(instance)["daemon"]["pid"]
        try:
            assert _await_up(server, 0.0, pid) == {("unisono_up",): 0.0}
        finally:
            os.kill(pid, signal.SIGCONT)
        _await_up(server, 1.0)


@in_one_test(
    ("request_bytes", "status"),
    [
        (b"\x16\x03\x01\x02\x00\x01\r\n\r\n", 400),
        (b"GET /metrics\r\n\r\n", 400),
        (b"\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: a\r\n\r\n", 404),
        (b"GET /metrics/more HTTP/1.1\r\nHost: a\r\n\r\n", 404),
        (b"POST /metrics HTTP/1.1\r\nHost: a\r\n\r\n", 405),
        (b"GET /metrics?name=up HTTP/1.0\r\n\r\n", 200),
        (SCRAPE + b"Accept: \xff;=,=;version\r\n\r\n", 200),
        (SCRAPE + b"Accept: application/openmetrics-text; version=x\r\n\r\n", 200),
        (SCRAPE + b"Accept: application/openmetrics-text; version=1.0\rX: 1\r\n\r\n", 400),
        (SCRAPE + b"Host: b\r\n\r\n", 400),
        (SCRAPE + b"Transfer-Encoding: gzip\r\n\r\n", 501),
        (b"GET /metrics HTTP/1.1\r\n\r\n", 400),
    ],
)  # fmt: skip
def test_server_survives_malformed_requests(
    server: MetricsServer, request_bytes: bytes, status: int
) -> None:
    result = server.exchange(request_bytes)
    assert result.startswith(b"HTTP/1.1 %d " % status)
    head = result.partition(b"\r\n\r\n")[0]
    assert b"X: 1" not in head
    assert server.scrape() == {("unisono_up",): 0.0}


def test_oversized_request_closes_connection(tmp_path: Path) -> None:
    with run_server("127.0.0.1:0", tmp_path) as server:
        with (
            server.connect() as stream,
            pytest.raises((BrokenPipeError, ConnectionResetError)),
        ):
            stream.sendall(bytes(10_000 * HTTP_REQUEST_BYTES_MAX))
        assert server.scrape() == {("unisono_up",): 0.0}


@pytest.mark.long
def test_idle_connections_do_not_delay_scrapes(instance: Path) -> None:
    with run_server("127.0.0.1:0", instance) as server, ExitStack() as stack:
        streams = [stack.enter_context(server.connect()) for _ in range(3 * HTTP_REQUESTS_MAX)]
        for stream in streams[-HTTP_REQUESTS_MAX:]:
            stream.sendall(b"GET /metrics HTTP/1.1\r\nHost: a\r\nX: ")
        start = time.monotonic()
        assert server.scrape()["unisono_up",] == 1
        assert time.monotonic() - start < HTTP_REQUEST_SECONDS_MAX, "blocked by an idle connection"
        assert streams[0].recv(1) == b""  # the oldest connection was evicted


@pytest.mark.long
def test_clients_that_never_read_do_not_delay_scrapes(instance: Path) -> None:
    with run_server("127.0.0.1:0", instance) as server, ExitStack() as stack:
        for _ in range(HTTP_REQUESTS_MAX):
            stack.enter_context(server.connect()).sendall(SCRAPE + b"\r\n")
        assert server.scrape()["unisono_up",] == 1


@pytest.mark.parametrize(
    ("listen", "words"),
    [("0.0.0.0:9166", "only loopback"), ("localhost:9166", "not a numeric address")],
)
def test_non_loopback_address_is_rejected(listen: str, words: str) -> None:
    result = run_metrics("--listen", listen)
    assert result.returncode == 1
    assert result.stderr.count("\n") == 1
    assert words in result.stderr


@pytest.mark.long
def test_stale_socket_is_replaced_but_live_socket_is_not(
    tmp_path: Path,
) -> None:
    listen = f"unix:{tmp_path}/metrics.sock"
    with pytest.raises(AssertionError), run_server(listen, tmp_path, signal.SIGKILL):
        pass
    with run_server(listen, tmp_path) as server:
        result = run_metrics("--listen", listen)
        assert result.returncode == 1
        assert "another server is listening" in result.stderr
        assert server.scrape() == {("unisono_up",): 0.0}
