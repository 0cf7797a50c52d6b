"""Helpers that run `unisono metrics` and parse its output with `prometheus_client`."""

import http.client
import json
import re
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from prometheus_client.openmetrics.parser import (
    text_string_to_metric_families as parse_openmetrics,
)
from prometheus_client.parser import text_string_to_metric_families as parse_text
from prometheus_client.samples import Sample

from tests.rigs.processes.programs import Process, running
from tests.support import forked
from unisono.store.metrics import SECTIONS, measure_status

__all__ = [
    "NAMES",
    "OPENMETRICS",
    "SECONDS_MAX",
    "MetricsServer",
    "Values",
    "await_pair",
    "command",
    "expected_samples",
    "parse_openmetrics",
    "parse_text",
    "query_status",
    "read_values",
    "run_metrics",
    "run_server",
]  # fmt: skip

SECONDS_MAX = 60.0
NAMES = {family.name: family for part in SECTIONS.values() for family in part}
OPENMETRICS = "application/openmetrics-text; version=1.0.0"
Values = dict[tuple[str, ...], float]


def command(*arguments: str | Path) -> list[str]:
    return ["-m", "unisono.cli.main", "metrics", *map(str, arguments)]


def run_metrics(*arguments: str | Path) -> "subprocess.CompletedProcess[str]":
    return forked.run(*command(*arguments))


def read_values(text: str, parse=parse_text) -> Values:
    """Parse an exposition and return its sample values, keyed by name and labels."""
    samples: list[Sample] = [sample for family in parse(text) for sample in family.samples]
    values = {}
    for sample in samples:
        family = NAMES.get(sample.name) or NAMES[re.sub("_(bucket|count|sum)$", "", sample.name)]
        labels = ("le",) if sample.name.endswith("_bucket") else family.labels
        assert set(sample.labels) == set(labels)
        values[sample.name, *(sample.labels[label] for label in labels)] = sample.value
    assert len(values) == len(samples)
    return values


class MetricsServer:
    """A running `unisono metrics --listen` process."""

    def __init__(self, process: Process, listen: str) -> None:
        self.process = process
        self.url = self.line().partition("serving ")[2]
        self.path = listen.removeprefix("unix:") if listen.startswith("unix:") else ""

    def line(self) -> str:
        """Read the next line of the server's standard error."""
        return self.process.stderr.readline().rstrip()

    def connect(self) -> socket.socket:
        if self.path:
            stream = socket.socket(socket.AF_UNIX)
            stream.settimeout(SECONDS_MAX)
            stream.connect(self.path)
            return stream
        host, _, port = self.url.removeprefix("http://").partition("/")[0].rpartition(":")
        return socket.create_connection((host.strip("[]"), int(port)), SECONDS_MAX)

    def get(self, **headers: str) -> tuple[http.client.HTTPResponse, str]:
        """Request /metrics and return the response and its body."""
        connection = http.client.HTTPConnection("localhost")
        connection.sock = self.connect()
        try:
            connection.request("GET", "/metrics", headers=headers)
            response = connection.getresponse()
            return response, response.read().decode()
        finally:
            connection.close()

    def scrape(self) -> Values:
        response, text = self.get()
        assert response.status == 200
        return read_values(text)

    def exchange(self, request: bytes) -> bytes:
        """Send raw bytes and return everything received until the server closes the connection."""
        with self.connect() as stream:
            stream.sendall(request)
            result = b""
            while chunk := stream.recv(65_536):
                result += chunk
        return result


@contextmanager
def run_server(
    listen: str, instance: Path, stop_signal: int = signal.SIGTERM
) -> Iterator[MetricsServer]:
    """Run a metrics server, and check that it exits with 0 when it is signalled."""
    arguments = command("--listen", listen, "--instance", instance)
    with running(*arguments, fork=True, stderr=subprocess.PIPE, text=True) as process:
        yield MetricsServer(process, listen)
        process.send_signal(stop_signal)
        assert process.wait(SECONDS_MAX) == 0


def query_status(directory: Path) -> dict:
    arguments = ["-m", "unisono.cli.main", "status", "--json", "--seconds", "0"]
    result = forked.run(*arguments, "--instance", directory)
    return json.loads(result.stdout) if result.stdout else {}


def expected_samples(status: dict) -> Values:
    return {
        (family.name, *labels): value
        for family, samples in measure_status(status)
        for labels, value in samples
    }


def await_pair(directory: Path) -> None:
    deadline = time.monotonic() + SECONDS_MAX
    while True:
        status = query_status(directory)
        peers = status.get("daemon", {}).get("transport", {}).get("peers", [])
        if peers and peers[0]["links"][0]["latency_us"] and len(status["members"]) == 2:
            return
        assert time.monotonic() < deadline
        time.sleep(0.05)
