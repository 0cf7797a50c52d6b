"""A member founds no store that could pass for another one. It may always join."""

import asyncio
import shlex
import shutil
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.rigs.processes.members import command, member
from tests.store.embedded.cluster import unique_addresses
from tests.store.support.real_members import members
from unisono import Counter, StorageError, UsageError, admin, blocking
from unisono._os.command import EXIT_REFUSED
from unisono._os.linux.files import write_atomically
from unisono.store.embedded import peer_table
from unisono.store.server import founding

REFUSAL = "has served another store from the data directory"


async def count(node: unisono.Cluster) -> int:
    async with node:
        return await (await node.open("visits", Counter)).add()


def alone(root: Path, name: str, *, serves: bool = True) -> unisono.Cluster:
    addresses = [f"unix:{root}/shop.sock"] * serves
    return unisono.embedded("shop", data_dir=root / name, serve=addresses)


@pytest.mark.long
def test_command_names_the_step_for_a_deliberate_new_start(tmp_path: Path) -> None:
    address = f"unix:{tmp_path}/a b.sock"
    options = "--serve", address, "--data-dir"
    with member(*options, tmp_path / "old"), blocking.connect(address) as client:
        client.open("visits", blocking.Counter).add()
    for _ in range(2):
        refused = command("member", *options, tmp_path / "new")
        assert refused.returncode == EXIT_REFUSED
        assert f"{REFUSAL} {tmp_path}/old." in refused.stderr
        assert not refused.stdout and not (tmp_path / "new").exists()
    subprocess.run(shlex.split(refused.stderr.split("`")[-2]), check=True)
    with member(*options, tmp_path / "new"), blocking.connect(address) as client:
        assert client.open("visits", blocking.Counter).add() == 1


@pytest.mark.long
@pytest.mark.parametrize("has_store", [False, True])
async def test_no_write_is_confirmed_before_the_socket_has_its_record(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_store: bool
) -> None:
    """If the member were killed in between, another store could take its place."""

    def write_slowly(*arguments: Any, **options: Any) -> None:
        time.sleep(1)
        write_atomically(*arguments, **options)

    async def write() -> bool:
        while not (tmp_path / "shop.sock").exists():
            await asyncio.sleep(0.01)
        await count(unisono.connect(f"unix:{tmp_path}/shop.sock"))
        return (tmp_path / "shop.sock.store").exists()

    if has_store:
        await count(alone(tmp_path, "data", serves=False))
    monkeypatch.setattr(founding, "write_atomically", write_slowly)
    async with asyncio.TaskGroup() as tasks:
        was_recorded = tasks.create_task(write())
        async with alone(tmp_path, "data"):
            assert await was_recorded


@pytest.mark.long
async def test_socket_accepts_only_its_store_or_a_recovery(tmp_path: Path) -> None:
    assert await count(alone(tmp_path, "old")) == 1
    assert await count(alone(tmp_path, "other", serves=False)) == 1
    for name in "new", "other":
        with pytest.raises(StorageError, match=REFUSAL):
            await count(alone(tmp_path, name))
    moved = (tmp_path / "old").rename(tmp_path / "moved")
    assert await count(alone(tmp_path, "moved")) == 2
    await asyncio.to_thread(admin.backup_store, moved, file := tmp_path / "backup")
    await asyncio.to_thread(admin.restore_backup, file, tmp_path / "restored", new_key=True)
    assert await count(alone(tmp_path, "restored")) == 3
    with pytest.raises(StorageError, match=REFUSAL):
        await count(alone(tmp_path, "moved"))


@pytest.mark.long
async def test_store_that_is_founded_first_cannot_take_the_socket_later(tmp_path: Path) -> None:
    await count(alone(tmp_path, "old"))
    async with alone(tmp_path, "new", serves=False) as node:
        await node.ready()
        with pytest.raises(StorageError, match=REFUSAL):
            async with node.admin.serve(f"unix:{tmp_path}/shop.sock"):
                pass


@pytest.mark.long
async def test_empty_members_join_but_do_not_found_again(tmp_path: Path) -> None:
    """The socket of the one that joins has last served an unrelated store."""
    async with members(tmp_path, 3) as cluster:
        await (await cluster.nodes[0].open("visits", Counter)).add()
        await cluster.stop(2)
        shutil.rmtree(tmp_path / "data/2")
        (record := tmp_path / "2.sock.store").write_text("1234\n/elsewhere\n")
        await cluster.start(2)
        assert await (await cluster.nodes[2].open("visits", Counter)).get() == 1
        await cluster.stop()
        assert record.read_text().split()[0] == (tmp_path / "0.sock.store").read_text().split()[0]

        shutil.rmtree(tmp_path / "data")
        for number in 1, 2:  # one voter that remembers is enough
            (tmp_path / f"{number}.sock.store").unlink()
        for number in range(3):
            await cluster.start(number)
        with pytest.raises(StorageError, match=REFUSAL):
            await cluster.nodes[0].ready()
        assert not (await cluster.nodes[1].admin.store_status()).is_available


@pytest.mark.long
def test_lock_command_does_not_blame_a_holder_during_the_delay(tmp_path: Path) -> None:
    """The waiter's lease prolongs the delay."""
    peers, url = unique_addresses(2), f"unix:{tmp_path}/0.sock"
    with ExitStack() as stack:
        for number, peer in enumerate(peers):
            options = "--listen", peer, "--peers", *peers, "--key-file", tmp_path / "key"
            places = f"--serve=unix:{tmp_path}/{number}.sock", f"--data-dir={tmp_path}/{number}"
            stack.enter_context(member(*options, *places))
        with blocking.connect(url, lease=300, timeout=60) as client:
            client.ready()
            with pytest.raises(unisono.Unavailable):
                client.lock("job").acquire(timeout=1)
        refused = command("lock", "job", "--url", url, "--no-wait", "--", "true")
    assert refused.returncode == 1 and "end-lock-delay" in refused.stderr


@pytest.mark.long
@pytest.mark.parametrize(
    ("count_listed", "problem"), [(3, "resolves to 3 addresses"), (1, "not this host's own name")]
)
async def test_name_that_may_cover_other_members_needs_a_size(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, count_listed: int, problem: str
) -> None:
    addresses = unique_addresses(count_listed)
    hosts, port = [each.partition(":")[0] for each in addresses], addresses[0].partition(":")[2]
    monkeypatch.setattr(peer_table, "look_up", lambda *_: hosts)

    def create(**options: Any) -> unisono.Cluster:
        peers = [f"shop.test:{port}"]
        return unisono.embedded("shop", listen=addresses[0], peers=peers, key="ab" * 32, **options)

    with pytest.raises(UsageError, match=f"{problem}: set `size`"):
        await count(create())
    with pytest.raises(StorageError, match=f"refusing to found a store: .*{problem}: set `size`"):
        await count(create(data_dir=tmp_path))
    assert await count(create(data_dir=tmp_path, size=1)) == 1
    assert await count(create(data_dir=tmp_path)) == 2, "a store that exists knows its voters"
