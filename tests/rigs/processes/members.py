"""Standalone members in forked processes."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import unisono.engine.driver.secure_network
import unisono.store.commands.member.service
import unisono.store.embedded.api  # noqa: F401  # saves each forked process the imports
from tests.support import forked

SECONDS_MAX = 60


class Member:
    def __init__(self, process: "subprocess.Popen[str]") -> None:
        assert process.stdout is not None
        self.process = process
        line = process.stdout.readline()
        assert line, process.communicate(timeout=SECONDS_MAX)[1]
        self.info = json.loads(line)
        self.address = self.info["addresses"][0]

    def probe(self, path: str, **headers: str) -> tuple[int, str]:
        connection = HTTPConnection(urlsplit(self.info["probe"]).netloc, timeout=SECONDS_MAX)
        with closing(connection):
            connection.request("GET", path, headers=headers)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def wait(self) -> tuple[int, str]:
        """Wait for the process to exit, and return its status and log."""
        _, log = self.process.communicate(timeout=SECONDS_MAX)
        return self.process.returncode, log

    def stop(self) -> tuple[int, str]:
        self.process.terminate()
        return self.wait()


@contextmanager
def member(*arguments: str | Path, **options: Any) -> Iterator[Member]:
    """Start `unisono member`, and wait until it accepts clients."""
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with forked.start(
        "-m", "unisono", "member", "--json", *arguments, **pipes, **options
    ) as process:
        try:
            yield Member(process)
        finally:
            process.kill()


def command(*arguments: str | Path, **options: Any) -> "subprocess.CompletedProcess[str]":
    return forked.run("-m", "unisono", *arguments, timeout=SECONDS_MAX, **options)
