"""Tests for the configuration of authentication between the hosts."""

import asyncio
from pathlib import Path

import pytest

from unisono._base.config.grammar import ConfigErrors
from unisono._os.linux.key_file import write_key_file
from unisono.fencing.core.configuration import load
from unisono.fencing.daemon.config_file import read_configuration
from unisono.replication.keys import GroupKeys

AGENTS, HOSTS = b"a" * 256, b"h" * 256
FILE = """fence_virtd {{ listener = "tcp"; backend = "null"; {} }}
listeners {{ tcp {{ key_file = "agents"; }} }} cluster {{ key_file = "hosts"; {} }}"""


def read(directory: Path, key: bytes | None, mode: int = 0o400) -> GroupKeys | None:
    write_key_file(directory / "agents", AGENTS, replace=True)
    if key is not None:
        write_key_file(directory / "hosts", key, replace=True)
        (directory / "hosts").chmod(mode)
    (directory / "conf").write_text(FILE.format("", ""))
    return read_configuration(directory / "conf", directory).host_keys


@pytest.mark.parametrize(
    ("key", "mode", "words"),
    [
        (None, 0, "is missing.*unisono auth keygen"),
        (b"short", 0o400, "has 5 bytes"),
        (HOSTS, 0o444, "accessible to other users"),
        (AGENTS, 0o400, "the fence agents have too"),
    ],
    ids=["missing", "short", "public", "shared"],
)
def test_unusable_key_is_refused(tmp_path: Path, key: bytes | None, mode: int, words: str) -> None:
    with pytest.raises(ConfigErrors, match=rf"cluster\.key_file.*{words}"):
        read(tmp_path, key, mode)


@pytest.mark.usefixtures("frozen_time")
async def test_refresh_takes_a_new_key_only_if_it_is_usable(tmp_path: Path) -> None:
    keys = await asyncio.to_thread(read, tmp_path, b"o" * 256)
    assert keys is not None
    errors: list[Exception] = []
    keys.on_error = errors.append
    for key in (HOSTS, AGENTS, AGENTS):
        await asyncio.to_thread(write_key_file, tmp_path / "hosts", key, replace=True)
        await keys.refresh()
        assert keys.secrets == (HOSTS,)
    assert len(errors) == 1


def test_fence_virtd_group_needs_explicit_consent() -> None:
    group = 'fence_virtd_group = "fence-agents";'
    with pytest.raises(ConfigErrors, match=r'cannot authenticate.*set insecure = "yes"'):
        load(FILE.format("", group), "x")
    (warning,) = load(FILE.format('insecure = "yes";', group), "x").warnings
    assert "cannot authenticate" in warning
