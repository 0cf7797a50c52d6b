"""Tests of `unisono admin locks`."""

import json
import os
import socket
from contextvars import Context
from pathlib import Path

import pytest

from tests.rigs.processes.members import member
from unisono import blocking
from unisono.store.commands.lock import listing
from unisono.store.server.gateway.local import UnixAccounts


def test_locks_are_listed_and_broken(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    def run(*arguments: str) -> tuple[int, str]:
        status = listing.run(["--url", running.address, "--timeout", "60", *arguments])
        return status, capsys.readouterr().out

    with (
        member("--serve", f"unix:{tmp_path}/member.sock") as running,
        blocking.connect(running.address, lease=200) as client,
    ):
        locks = (
            client.lock("job\x1b", grace=100, value=b"\xff"),
            client.lock("gpu", permits=2),
        )
        # The command must not run under their fences.
        held, _ = [Context().run(each.acquire) for each in locks]
        (record,) = json.loads(run("job", "--json")[1])["locks"]
        (holder,) = record["holders"]
        assert (holder["token"], holder["pid"]) == (held.token, os.getpid())
        assert run("--break", "job") == (listing.EXIT_NOT_HELD, "")
        assert run("--break", "job\x1b") == (0, "")
        with pytest.raises(blocking.LeaseLost, match="broken"):
            held.check()
        me = f"{UnixAccounts((), ()).name(os.geteuid())}@{socket.gethostname()}:{os.getpid()}"
        assert run() == (0, f"gpu\tsemaphore(2)\t{me}\t0\njob\\x1b\texclusive\t{me}(broken)\t0\n")
        assert run("--break", "gpu", "--force") == (0, "")
        assert run("gpu") == (0, "")
