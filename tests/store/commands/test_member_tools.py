"""A member's log and blackbox, and how commands find and administer it."""

import asyncio
import json
import logging
import os
import resource
import signal
from pathlib import Path

import pytest

from tests.rigs.processes.members import command, member
from tests.sam.trees import wait_until
from tests.store.embedded.cluster import unique_addresses
from unisono import Dict, admin, blocking
from unisono.store.commands.member.service import Health, _Formatter
from unisono.store.embedded.loop_monitor import LoopMonitor


@pytest.fixture(autouse=True)
def _private_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    monkeypatch.setenv("UNISONO_URL", "unix:")
    for name in ("UNISONO_INSTANCE", "UNISONO_KEY"):
        monkeypatch.delenv(name, raising=False)


@pytest.mark.long
def test_log_is_for_operators_and_never_blocks_the_member(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing reads the member's standard error until it stops."""
    run = Health.run

    async def run_noisily(health: Health) -> None:
        LoopMonitor(asyncio.get_running_loop(), 0.4)._warn(1, "work")
        for _ in range(50):  # more than a pipe holds
            logging.getLogger("noisy").warning("x" * 4000)
        await run(health)

    monkeypatch.setattr(Health, "run", run_noisily)  # the member is a fork of this process
    with member("--probe", "127.0.0.1:0", cwd=tmp_path) as running:
        wait_until(lambda: running.probe("/readyz")[0] == 200)
        status, log = running.stop()
    assert status == 0 and "to_thread" not in log
    assert "--failover-timeout" in log and "x" * 4000 in log
    assert all(json.loads(line)["message"] for line in log.splitlines())


@pytest.mark.long
def test_blackbox_survives_a_crash_and_a_restart(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with member("--data-dir", data) as first:
        wait_until(lambda: "Majority reached" in command("blackbox", data).stdout)
        resource.prlimit(first.process.pid, resource.RLIMIT_CORE, (0, 0))
        first.process.send_signal(signal.SIGSEGV)
        first.wait()
    crash = command("blackbox", data)
    assert crash.returncode == 0 and "terminated by SIGSEGV" in crash.stderr
    with member("--data-dir", data) as second:
        for where in (str(data), "--url=unix:"):
            assert command("blackbox", where).stdout == crash.stdout
            dump = json.loads(command("blackbox", where, "--request", "--json").stdout)
            assert (dump["pid"], dump["why"]) == (second.process.pid, "requested")
        second.stop()
    assert [each.name for each in data.glob("*.blackbox")] == ["crash.blackbox"]


@pytest.mark.long
def test_administrator_needs_only_a_url_and_credentials(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("key").touch(0o600)
    Path("key").write_bytes(os.urandom(256))
    command("auth", "credentials", "ops", "-k", "key", "--admin")
    command("auth", "credentials", "web", "-k", "key")
    (address,), items = unique_addresses(1), {str(n): "x" * 100_000 for n in range(7)}
    url = f"tls://{address}"
    ops = "--url", url, "--credentials", "ops.pem", "--json"
    with member("--key-file", "key", "--data-dir", "data", "--serve", address):
        with blocking.connect(url, credentials="web.pem") as client:
            for key, value in items.items():
                client.open("big", Dict).set(key, value)
        assert json.loads(command("admin", "show", "big", *ops).stdout) == items
        assert json.loads(command("admin", "quota", "--set=8", *ops).stdout)["bytes_max"] == 2**23
        assert json.loads(command("admin", "backup", "backup", *ops).stdout)["is_live"]
        refused = command("admin", "backup", "stolen", "--url", url, "--credentials", "web.pem")
        assert refused.returncode == 1 and not Path("stolen").exists()
        assert "not both" in command("admin", "status", "data", *ops).stderr
    admin.restore_backup("backup", "restored", new_key=True)
    assert admin.read_object("restored", "big") == items


def test_quoted_text_cannot_pass_for_a_log_entry() -> None:
    forged = "2027-01-01T00:00:00+0000 info: Administrative action by ann"
    record = logging.makeLogRecord({"msg": f"ValueError: x\n{forged}"})
    assert _Formatter(as_json=False).format(record).splitlines()[1:] == [f"  {forged}"]
