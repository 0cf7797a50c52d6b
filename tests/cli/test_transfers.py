"""Transfers of more than 50 MB, through a URL whose first member is a backup."""

import asyncio
import json
import signal
import subprocess
from base64 import b64decode
from collections.abc import Iterator
from pathlib import Path

import pytest

import unisono
from tests.rigs.processes.members import SECONDS_MAX, UNISONO, command
from tests.support.large_store import DATA_BYTES, KEYS, LargeStore, large_store
from unisono import blocking
from unisono.store.client.remote.channel import FAILOVER_TICKS, TICK_SECONDS

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def store() -> Iterator[LargeStore]:
    with large_store() as store:
        yield store


def ask(store: LargeStore, *words: str | Path) -> str:
    location = "--url", store.find_url()[0], "--credentials", store.cluster.credentials
    result = command(*words, *location)
    assert result.returncode == 0, result.stderr
    return result.stdout


def check_backup(file: Path) -> None:
    assert file.stat().st_size > DATA_BYTES
    assert json.loads(command("admin", "verify", file, "--json").stdout)["is_intact"]


@pytest.mark.parametrize("options", [[], ["--offline"]], ids=["live", "stale"])
def test_backup(store: LargeStore, tmp_path: Path, options: list[str]) -> None:
    ask(store, "admin", "backup", tmp_path / "backup", *options)
    check_backup(tmp_path / "backup")


def test_show(store: LargeStore) -> None:
    shown = json.loads(ask(store, "admin", "show", "items", "--json"))
    assert {key: b64decode(value["$base64"]) for key, value in shown.items()} == store.items


def test_listing_of_keys(store: LargeStore) -> None:
    lines = ask(store, "data", "get", "items").splitlines()
    assert len(lines) == KEYS
    # The keys are strings of digits, which are quoted so that they differ from numbers.
    assert {line.partition("\t")[0] for line in lines} == {f'"{key}"' for key in store.items}


@pytest.mark.parametrize("transfer", ["scan", "mirror"])
def test_blocking_client(store: LargeStore, transfer: str) -> None:
    url, credentials = store.find_url()[0], store.cluster.credentials
    with blocking.connect(url, credentials=credentials, timeout=SECONDS_MAX) as client:
        items = client.open("items", blocking.Dict[str, bytes])
        assert dict(items.items() if transfer == "scan" else items.mirror()) == store.items


@pytest.mark.parametrize("transfer", ["scan", "mirror"])
async def test_asyncio_client(store: LargeStore, transfer: str) -> None:
    url, credentials = (await asyncio.to_thread(store.find_url))[0], store.cluster.credentials
    async with unisono.connect(url, credentials=credentials, timeout=SECONDS_MAX) as client:
        items = await client.open("items", unisono.Dict[str, bytes])
        if transfer == "scan":
            assert {key: value async for key, value in items.items()} == store.items
        else:
            assert dict(await items.mirror()) == store.items


def test_piped_backup_waits_for_its_member(store: LargeStore, tmp_path: Path) -> None:
    """The member pauses for longer than other calls wait before they go to the next one."""
    url, first = store.find_url()
    member = store.cluster.members[first].process
    words = "admin", "backup", "-", "--url", url, "--credentials", store.cluster.credentials
    with subprocess.Popen([*UNISONO, *words], stdout=subprocess.PIPE, bufsize=0) as backup:
        assert backup.stdout is not None
        data = backup.stdout.read(1)
        member.send_signal(signal.SIGSTOP)
        try:
            data += backup.stdout.read(1 << 16)
            with pytest.raises(subprocess.TimeoutExpired):
                backup.communicate(timeout=4 * FAILOVER_TICKS * TICK_SECONDS)
        finally:
            member.send_signal(signal.SIGCONT)
        data += backup.communicate(timeout=SECONDS_MAX)[0]
    assert backup.returncode == 0
    (tmp_path / "backup").write_bytes(data)
    check_backup(tmp_path / "backup")
