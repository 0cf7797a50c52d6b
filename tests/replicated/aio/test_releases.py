"""Tests of upgrades, restarts, divergence and failed replicas on a simulated cluster."""

import asyncio
import shutil
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import cached_property
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.replicated.aio.test_objects import Carts
from unisono import (
    ConnectionLost,
    Counter,
    Dict,
    Diverged,
    Replicated,
    StorageError,
    UsageError,
    command,
)
from unisono.replicated._client import auditor, session
from unisono.replicated._log.protocol import executor
from unisono.replicated._log.storage import maintenance
from unisono.replicated._log.store import ThreadedStore
from unisono.replicated._state import object_state
from unisono.replicated._state.catalog import Catalog
from unisono.testing import Cluster, Process

MISSING = object()


def release(
    *,
    version: int | None = None,
    fee: int = 0,
    unit: str = "EUR",
    can_withdraw: bool = False,
    has_memo: bool = False,
) -> type[Any]:
    """Return a release of an account class."""

    class Account(Replicated, version=version):
        def __init__(self) -> None:
            self.balance = 0

        @command
        def deposit(self, amount: int) -> int:
            self.balance += amount - fee
            return self.balance

        if has_memo:

            @command
            def deposit(self, amount: int, memo: str = "") -> int:  # type: ignore[misc]  # a changed signature
                self.balance += amount + len(memo)
                return self.balance

        if can_withdraw:

            @command
            def withdraw(self, amount: int) -> None:
                self.balance -= amount

        def label(self, default: object = MISSING, _unique: object = object()) -> str:
            return f"{self.balance} {unit}" if default is MISSING else ""

    return Account


def catalog_of(node: unisono.Cluster) -> Catalog:
    assert node._member is not None
    return node._member.catalog


class Members:
    """One member on each node of a simulated cluster."""

    def __init__(self, size: int, directory: Path | None) -> None:
        self.cluster = Cluster(size)
        self.directory = directory
        self.nodes: dict[int, unisono.Cluster] = {}
        self.processes: dict[int, Process] = {}

    def run(self, scenario: Callable[[], Awaitable[None]]) -> None:
        async def main() -> None:
            await self.start(*self.cluster.nodes)
            try:
                await scenario()
            finally:
                await self.stop(*self.nodes)

        self.cluster.run(main(), hours=0.3)

    async def start(self, *numbers: int) -> None:
        for number in numbers:
            self.processes[number] = self.cluster.process(number)
            self.nodes[number] = self.processes[number].member(
                data_dir=self.directory and self.directory / str(number),
                voters=len(self.cluster.nodes),
                timeout=60,
                reconnect=False,
            )
            await self.nodes[number].__aenter__()

    async def stop(self, *numbers: int) -> None:
        nodes = [self.nodes.pop(number) for number in numbers]
        await asyncio.gather(*(node.__aexit__(None, None, None) for node in nodes))

    async def restart_all(self) -> None:
        await self.stop(*self.nodes)
        await self.start(*self.cluster.nodes)

    async def crash_all(self) -> None:
        """Restart all members from what is on their disks now."""
        assert self.directory is not None
        await asyncio.sleep(1)
        files = {path: path.read_bytes() for path in self.directory.rglob("*") if path.is_file()}
        await self.stop(*self.nodes)
        for path in [*self.directory.rglob("*")]:
            if path.is_file() and path not in files:
                path.unlink()
        for path, data in files.items():
            path.write_bytes(data)
        await self.start(*self.cluster.nodes)

    async def open(self, *classes: type[Any], **options: Any) -> list[Any]:
        """Open one object on the first nodes, each with its own class."""
        pairs = zip(sorted(self.nodes), classes, strict=False)
        return await asyncio.gather(
            *(self.nodes[number].mirror("object", cls, **options) for number, cls in pairs)
        )


@pytest.fixture
def members() -> Members:
    return Members(3, None)


@pytest.fixture
def durable(tmp_path: Path) -> Members:
    return Members(3, tmp_path)


# -- releases --------------------------------------------------------------------------------------


def test_editing_a_read_only_method_never_matters(durable: Members) -> None:
    async def scenario() -> None:
        one, two = await durable.open(release(), release(unit="euros"))
        await one.deposit(5)
        assert (await two.latest()).label() == "5 euros"
        await durable.crash_all()
        (again,) = await durable.open(release(unit="€"))
        assert again.label() == "5 €"

    durable.run(scenario)


def test_rollback_after_a_crash_names_the_unknown_command(durable: Members) -> None:
    async def scenario() -> None:
        (account,) = await durable.open(release(can_withdraw=True))
        await account.deposit(100)
        await account.withdraw(70)
        await durable.crash_all()
        with pytest.raises(UsageError, match=r"Account\.withdraw\(amount\), which this release"):
            await durable.open(release())
        async with await durable.nodes[2].mirror("object", release(can_withdraw=True)):
            pass
        (account,) = await durable.open(release())
        assert account.balance == 30

    durable.run(scenario)


@pytest.mark.long
def test_replay_with_changed_effects_is_refused_unless_accepted(
    durable: Members, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        (account,) = await durable.open(release())
        await account.deposit(100)
        await durable.crash_all()
        with pytest.raises(Diverged, match=r"deposit\(100\)"):
            await durable.open(release(version=2, fee=1))
        (account,) = await durable.open(release(fee=1), verify_replay=False)
        assert account.balance == 99
        assert "Opening 'object' although" in caplog.text
        assert (await durable.nodes[2].mirror("object", release(fee=1))).balance == 99

    durable.run(scenario)


def test_changed_signature_needs_a_new_version_and_a_full_stop(durable: Members) -> None:
    async def scenario() -> None:
        (account,) = await durable.open(release(version=1))
        await account.deposit(100)
        with pytest.raises(UsageError, match=r"Account\.deposit takes \(amount, memo=''\)"):
            await durable.nodes[2].mirror("object", release(version=1, has_memo=True))
        with pytest.raises(UsageError, match="uses version 1 of Account"):
            await durable.nodes[2].mirror("object", release(version=2, has_memo=True))
        with pytest.raises(UsageError, match="used for an application's own Account, not a Dict"):
            await (await durable.nodes[2].open("object", Dict)).count()
        await durable.restart_all()
        account = await durable.nodes[3].mirror("object", release(version=2, has_memo=True))
        assert await account.deposit(1, memo="ab") == 103
        await durable.restart_all()
        with pytest.raises(UsageError, match="uses version 2 of Account"):
            await durable.open(release(version=1))

    durable.run(scenario)


def test_replica_that_missed_an_upgrade_fails_on_its_return(members: Members) -> None:
    async def scenario() -> None:
        (old,) = await members.open(release(version=1))
        members.cluster.partition([1], [2, 3])
        pending = old.deposit(5)
        await asyncio.sleep(10)
        new = await members.nodes[2].mirror("object", release(version=2))
        members.cluster.heal()
        with pytest.raises(UsageError, match="uses version 2"):
            await pending
        with pytest.raises(UsageError, match="uses version 2"):
            old.label()
        await asyncio.sleep(1)
        assert (await new.latest()).balance == 0

    members.run(scenario)


def test_rolling_update_can_add_an_object(members: Members) -> None:
    async def scenario() -> None:
        await members.open(Carts, Carts, Carts)
        for count, number in enumerate((3, 2, 1), 1):
            await members.stop(number)
            await members.start(number)
            assert await (await members.nodes[number].mirror("new", release())).deposit(1) == count
            await asyncio.sleep(1)

    members.run(scenario)


def test_history_stays_bounded_on_a_member_without_the_class(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(object_state, "HISTORY_BYTES_MIN", 4_000)

    async def scenario() -> None:
        (account,) = await members.open(release())
        dormant = catalog_of(members.nodes[3])
        for _ in range(100):
            await account.deposit(1)
            history = dormant.objects[b"object"].history
            assert history is not None
            assert len(history.steps) < 30
        assert (await members.nodes[3].mirror("object", release())).balance == 100

    members.run(scenario)


def test_namespaces_are_separate() -> None:
    cluster = Cluster(1)

    async def main() -> None:
        one, two = (cluster.member(1, namespace=name) for name in "ab")
        async with one, two:
            assert await (await one.open("object", Counter)).add() == 1
            assert not await (await two.open("object", Dict)).count()

    cluster.run(main())


class Tags(Replicated):
    """A user-defined class that merges."""

    def __init__(self) -> None:
        self.tags: dict[int, None] = {}

    @command
    def add(self, tag: int) -> None:
        self.tags[tag] = None

    def merge(self, other: "Tags") -> None:
        self.tags.update(other.tags)


@pytest.mark.long
def test_mergeable_user_class_survives_partitions_and_restarts(durable: Members) -> None:
    async def scenario() -> None:
        replicas = await durable.open(Tags, Tags, Tags, writes="always")
        durable.cluster.partition([1], [2, 3])
        await asyncio.gather(*(each.add(tag) for tag, each in enumerate(replicas)))
        durable.cluster.heal()
        await asyncio.sleep(5)
        assert [sorted((await each.latest()).tags) for each in replicas] == [[0, 1, 2]] * 3
        durable.cluster.partition([1], [2, 3])
        await asyncio.gather(replicas[0].add(3), replicas[1].add(4))
        await durable.stop(1, 2, 3)
        durable.cluster.heal()
        await asyncio.sleep(5)
        await durable.start(1, 2, 3)
        replicas = await durable.open(Tags, Tags, Tags, writes="always")
        assert [sorted((await each.latest()).tags) for each in replicas] == [[*range(5)]] * 3

    durable.run(scenario)


# -- lost members ----------------------------------------------------------------------------------


def test_write_survives_restart_of_the_only_process_that_opened_it(members: Members) -> None:
    async def scenario() -> None:
        (account,) = await members.open(release())
        await account.deposit(5)
        members.processes[1].kill()
        await members.stop(1)
        await members.start(1)
        assert (await members.open(release()))[0].balance == 5

    members.run(scenario)


@pytest.mark.long
def test_member_that_lost_its_memory_does_not_vote(members: Members) -> None:
    async def scenario() -> None:
        one, _, _ = await members.open(Carts, Carts, Carts)
        members.cluster.partition([1, 2], [3])
        await asyncio.sleep(10)
        await one.set("confirmed", True)
        members.cluster.partition([1], [2], [3])
        await members.stop(2)
        await members.start(2)
        members.cluster.partition([1], [2, 3])
        opening = asyncio.ensure_future(members.nodes[2].mirror("object", Carts))
        await asyncio.sleep(30)
        assert not opening.done()
        members.cluster.heal()
        assert "confirmed" in await opening
        assert "confirmed" in await one.latest()

    members.run(scenario)


# -- failed replicas -------------------------------------------------------------------------------


@pytest.mark.parametrize("idle_seconds", [0, 5])
def test_diverged_replica_never_answers_and_is_repaired_by_reopening(
    members: Members, idle_seconds: int, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        odd, two, three = await members.open(release(fee=5), release(fee=1), release(fee=1))
        await two.deposit(100)
        await asyncio.sleep(idle_seconds)
        assert not (idle_seconds and odd.is_synced)
        with pytest.raises(Diverged, match=r"deposit\(100\)"):
            await odd.latest()
        for read in (lambda: odd.balance, lambda: str(odd.label()), lambda: odd.deposit(1)):
            with pytest.raises(Diverged):
                read()
        assert not odd.is_synced
        assert "Object 'object' has failed" in caplog.text
        assert (await three.latest()).balance == 99
        assert (await members.open(release(fee=5)))[0].balance == 99

    members.run(scenario)


@asynccontextmanager
async def full_disk(directory: Path) -> AsyncGenerator[None, None]:
    """Make all writes to the store in `directory` fail."""
    write = ThreadedStore.write

    async def refuse(store: ThreadedStore, transaction: Any) -> None:
        if store.location == str(directory):
            raise StorageError("no space left on device")
        await write(store, transaction)

    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(ThreadedStore, "write", refuse)
        yield


def test_reads_raise_while_the_disk_is_full_and_recover(durable: Members, tmp_path: Path) -> None:
    async def scenario() -> None:
        one, _, three = await durable.open(Carts, Carts, Carts)
        account = await durable.nodes[3].mirror("account", release())
        await one.set("token", "ann")
        async with full_disk(tmp_path / "3"):
            await one.set("filler", 1)
            await one.pop("token")
            await asyncio.sleep(5)
            assert not three.is_synced
            for use in (
                lambda: three["token"],
                lambda: len(three),
                lambda: three.set("a", 1),
                lambda: account.balance,
            ):
                with pytest.raises(StorageError, match="no space"):
                    use()
        await asyncio.sleep(10)
        assert three.is_synced
        assert three.items == {"filler": 1}
        assert await account.deposit(1) == 1

    durable.run(scenario)


def test_clock_that_is_ahead_does_not_make_an_old_log_win(durable: Members) -> None:
    """Only member 1 keeps the view that it started under the wrong clock as its latest."""

    async def scenario() -> None:
        await durable.open(Carts, Carts, Carts)
        await durable.stop(1, 2, 3)
        durable.cluster.set_clock(1, 300)
        await durable.start(1, 2)
        await (await durable.open(Carts))[0].set("old", 1)
        await durable.stop(1, 2)
        durable.cluster.set_clock(1, 0)
        await durable.start(2, 3)
        async with await durable.nodes[2].mirror("object", Carts) as items:
            await items.set("new", 2)
        await durable.start(1)
        for each in await durable.open(Carts, Carts, Carts):
            assert (await each.latest()).items == {"old": 1, "new": 2}

    durable.run(scenario)


def test_no_read_shows_a_write_before_a_majority_has_stored_it(
    durable: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write = ThreadedStore.write
    may_write = asyncio.Event()

    async def delay(store: ThreadedStore, transaction: Any) -> None:
        if store.location != str(tmp_path / "1"):
            await may_write.wait()
        await write(store, transaction)

    async def scenario() -> None:
        replicas = await durable.open(Carts, Carts, Carts)
        await replicas[0].set("key", "stored")
        monkeypatch.setattr(ThreadedStore, "write", delay)
        calls = [asyncio.ensure_future(replicas[0].set("key", "pending"))]
        await asyncio.sleep(0.1)
        calls += [asyncio.ensure_future(each.latest()) for each in replicas]
        await asyncio.sleep(3)
        seen = [each["key"] for each in replicas], [call.done() for call in calls]
        may_write.set()
        assert seen == (["stored"] * 3, [False] * 4)
        await asyncio.gather(*calls)
        assert [(await each.latest())["key"] for each in replicas] == ["pending"] * 3

    durable.run(scenario)


def test_voter_restarted_without_its_data_dir_is_warned(
    durable: Members, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        await durable.open(Carts, Carts, Carts)
        async with durable.cluster.member(3) as script:
            await script.mirror("object", Carts)
            assert not caplog.text
            await durable.stop(3)
            await asyncio.sleep(1)
        assert caplog.text.count("node3 is absent, and this process cannot take its place") == 1

    durable.run(scenario)


def test_wait_for_a_lost_daemon_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    cluster = Cluster(1)

    async def main() -> None:
        async with cluster.member(1, reconnect=True) as node:
            await node.mirror("object", Carts)
            cluster.crash(1)
            await asyncio.sleep(10)

    cluster.run(main())
    assert "this member has lost its daemon" in caplog.text


def test_reads_raise_after_the_daemon_is_lost(members: Members) -> None:
    async def scenario() -> None:
        (items,) = await members.open(Carts)
        members.cluster.crash(1)
        await asyncio.sleep(1)
        assert not items.is_synced
        with pytest.raises(ConnectionLost):
            len(items)

    members.run(scenario)


def test_unusable_data_dir_is_reported_on_opening(tmp_path: Path) -> None:
    cluster = Cluster(3)

    async def main() -> None:
        async with cluster.member(1, data_dir=tmp_path / "data"):
            with pytest.raises(StorageError):
                await cluster.member(2, data_dir=tmp_path / "data").__aenter__()

    cluster.run(main())


# -- edge cases ------------------------------------------------------------------------------------


def sharded(shard: int) -> type[Any]:
    """Return a class that stands for one whose choice of container depends on `hash`."""

    class Shards(Replicated):
        def __init__(self) -> None:
            self.shards: list[dict[str, int]] = [{}, {}]

        @command
        def set(self, key: str, value: int) -> None:
            self.shards[shard][key] = value

    return Shards


def test_same_change_to_another_container_is_a_divergence(members: Members) -> None:
    async def scenario() -> None:
        odd, two, _ = await members.open(sharded(0), sharded(1), sharded(1))
        await two.set("a", 1)
        with pytest.raises(Diverged):
            await odd.latest()

    members.run(scenario)


@pytest.mark.long
@pytest.mark.parametrize("chunk_bytes", [20, 100_000])
def test_replicas_that_accept_different_replays_at_once_agree(
    durable: Members, chunk_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(session, "IMAGE_CHUNK_BYTES", chunk_bytes)

    async def scenario() -> None:
        (account,) = await durable.open(release())
        await account.deposit(100)
        await durable.crash_all()
        replicas = await durable.open(release(fee=1), release(fee=2), verify_replay=False)
        replicas.append(await durable.nodes[3].mirror("object", release()))
        assert len({(await each.latest()).balance for each in replicas}) == 1

    durable.run(scenario)


def test_overlapping_publications_do_not_spoil_each_other(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(session, "IMAGE_CHUNK_BYTES", 20)

    async def scenario() -> None:
        (account,) = await members.open(release())
        await account.deposit(100)
        auditor = account._driver._auditor
        await asyncio.gather(auditor.publish(), auditor.publish())
        await asyncio.sleep(1)
        assert catalog_of(members.nodes[3]).export("object") == {"balance": 100}

    members.run(scenario)


def test_rolling_rollback_disables_a_command_that_is_in_use(members: Members) -> None:
    async def scenario() -> None:
        (new,) = await members.open(release(can_withdraw=True))

        async def keep_withdrawing() -> None:
            while True:
                await new.withdraw(1)

        await new.withdraw(1)
        withdrawing = asyncio.create_task(keep_withdrawing())
        try:
            old = await members.nodes[2].mirror("object", release())
            with pytest.raises(UsageError, match="not available in all replicas"):
                await withdrawing
        finally:
            withdrawing.cancel()
        assert (await old.latest()).balance == new.balance < 0

    members.run(scenario)


def test_history_stays_bounded_if_holders_never_stay_long(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(object_state, "HISTORY_BYTES_MIN", 4_000)
    monkeypatch.setattr(auditor, "HISTORY_BYTES_MIN", -1)  # too large to publish on closing
    monkeypatch.setattr(session, "IMAGE_CHUNK_BYTES", 10)

    async def scenario() -> None:
        for _ in range(15):
            async with await members.nodes[1].mirror("object", release()) as account:
                await account.deposit(1)
        history = catalog_of(members.nodes[3]).objects[b"object"].history
        assert history is not None
        assert len(history.steps) < 20

    members.run(scenario)


def tags(version: int) -> type[Any]:
    return type("Tags", (Tags,), {}, version=version)


@pytest.mark.long
@pytest.mark.parametrize("order", [(1, 2), (2, 1)])
@pytest.mark.parametrize("has_crashed", [False, True])
def test_mergeable_object_is_upgraded_one_member_after_another(
    durable: Members, order: tuple[int, int], has_crashed: bool
) -> None:
    async def scenario() -> None:
        one, two = await durable.open(tags(1), tags(1), writes="always")
        durable.cluster.partition([1], [2, 3])
        await one.add(1)
        await two.add(2)
        await (durable.crash_all() if has_crashed else durable.restart_all())
        durable.cluster.heal()
        await asyncio.sleep(5)
        for number in order:
            new = await durable.nodes[number].mirror("object", tags(2), writes="always")
            await new.add(3)
        assert sorted((await new.latest()).tags) == [1, 2, 3]

    durable.run(scenario)


@pytest.mark.long
@pytest.mark.parametrize("lonely", [1, 3])
def test_partition_merges_when_the_client_table_is_full(
    members: Members, lonely: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(executor, "SESSIONS_MAX", 4)

    async def scenario() -> None:
        other = await members.nodes[2].mirror("object", Dict, writes="always")
        for number in range(5):
            async with await members.nodes[lonely].mirror("object", Dict, writes="always") as items:
                await items.set("before", number)
        members.cluster.partition([lonely], [2, 4 - lonely])
        await asyncio.sleep(10)
        items = await members.nodes[lonely].mirror("object", Dict, writes="always")
        await items.set("lonely", 1)
        for number in range(20):
            await other.set("other", number)
        members.cluster.heal()
        await asyncio.sleep(10)
        for each in (items, other):
            assert sorted(await each.latest()) == ["before", "lonely", "other"]

    members.run(scenario)


@pytest.mark.long
def test_tokens_increase_whenever_a_backup_is_restored(tmp_path: Path) -> None:
    members = Members(1, tmp_path)

    async def take_tokens() -> list[int]:
        tokens = []
        for _ in range(3):
            async with members.nodes[1].lock("lock") as lock:
                tokens.append(lock.token)
        await members.stop(1)
        return tokens

    async def scenario() -> None:
        tokens = await take_tokens()
        maintenance.backup(tmp_path / "1", tmp_path / "backup")
        for is_restored in (False, False, True, True, False):
            if is_restored:
                shutil.rmtree(tmp_path / "1")
                maintenance.restore(tmp_path / "backup", tmp_path / "1")
            else:
                maintenance.force_new_cluster(tmp_path / "1")
            await members.start(1)
            tokens += await take_tokens()
        assert tokens == sorted(set(tokens))

    members.run(scenario)


def offset_tags(offset: int) -> type[Any]:
    def add(self: Tags, tag: int) -> None:
        self.tags[tag + offset] = None

    return type("Tags", (Tags,), {"add": command(add)})


@pytest.mark.long
def test_changed_effects_can_be_accepted_in_partitions_that_merge(durable: Members) -> None:
    async def scenario() -> None:
        one, two = await durable.open(offset_tags(0), offset_tags(0), writes="always")
        durable.cluster.partition([1], [2, 3])
        await asyncio.gather(one.add(1), two.add(2))
        await durable.crash_all()
        durable.cluster.heal()
        await asyncio.sleep(5)
        new = offset_tags(10)
        replicas = await durable.open(new, new, writes="always", verify_replay=False)
        assert [sorted((await each.latest()).tags) for each in replicas] == [[11, 12]] * 2

    durable.run(scenario)


def test_cached_property_is_rejected() -> None:
    with pytest.raises(UsageError, match=r"Stock\.total .* use @property"):
        type("Stock", (Replicated,), {"total": cached_property(lambda self: 0)})


@pytest.mark.long
@pytest.mark.parametrize("number", [1, 3])
def test_large_object_is_upgraded_after_a_clean_stop(
    durable: Members, number: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(auditor, "HISTORY_BYTES_MIN", -1)  # too large to publish on closing

    async def scenario() -> None:
        (account,) = await durable.open(release(version=1))
        await account.deposit(100)
        await durable.restart_all()
        await asyncio.sleep(5)
        new = await durable.nodes[number].mirror("object", release(version=2, has_memo=True))
        assert new.balance == 100

    durable.run(scenario)
