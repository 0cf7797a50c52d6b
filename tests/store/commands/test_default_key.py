"""The key of members beside a daemon: its derivation, and how a store without one gets it."""

import asyncio
import os
import pwd
import shutil
import stat
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.rigs.processes.members import Member, command, member
from tests.rigs.processes.programs import wait_until
from unisono import Dict, blocking
from unisono._base.levels import Levels
from unisono.cli.demo.local_cluster import await_members, make_daemons, make_key, private_directory
from unisono.replication.driver import KeyMissing
from unisono.store.commands.member.default_key import ensure_key, locate_key
from unisono.store.server import member as member_module
from unisono.store.server.keyring import KEY_LEVEL
from unisono.testing import Cluster

KEY = "0123456789abcdef" * 4


@pytest.fixture(autouse=True)
def _no_key_in_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("UNISONO_KEY", raising=False)


@contextmanager
def earlier_level() -> Iterator[None]:
    """Let the members that start in the block found a store that needs no key."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(member_module, "LEVELS", Levels(KEY_LEVEL - 1, KEY_LEVEL - 1))
        yield


def configure(directory: Path, setting: str) -> Path:
    directory.mkdir(0o700)
    (directory / "corosync.conf").write_text(f"totem {{\n{setting}\n}}\n")
    return directory


# -- Derivation ------------------------------------------------------------------------------------


def test_nodes_derive_one_key_and_keep_it_through_a_rotation(tmp_path: Path) -> None:
    authkey = make_key(tmp_path)
    one, two, late = (configure(tmp_path / name, f"keyfile: {authkey}") for name in "abc")
    ensure_key(one)
    ensure_key(two)
    key = locate_key(one).read_bytes()
    assert key == locate_key(two).read_bytes() and key[:16] not in authkey.read_bytes()
    assert stat.S_IMODE(locate_key(one).stat().st_mode) == 0o400

    make_key(tmp_path, "new").replace(authkey)
    ensure_key(one)
    ensure_key(late)
    assert locate_key(one).read_bytes() == key != locate_key(late).read_bytes()


def test_no_key_is_derived_from_what_a_client_could_read(tmp_path: Path) -> None:
    authkey = make_key(tmp_path)
    authkey.chmod(0o444)
    for name, setting in ("public", f"keyfile: {authkey}"), ("inline", f"key: {KEY * 2}"):
        instance = configure(tmp_path / name, setting)
        with pytest.raises(unisono.ConfigError, match=r"other users|its clients"):
            ensure_key(instance)
        assert not locate_key(instance).exists()


@pytest.mark.root
def test_root_gives_a_copied_key_to_the_members_user(tmp_path: Path) -> None:
    key = make_key(tmp_path, locate_key(tmp_path).name)
    contents, nobody = key.read_bytes(), pwd.getpwnam("nobody")
    ensure_key(tmp_path, nobody)
    assert (key.read_bytes(), key.stat().st_uid) == (contents, nobody.pw_uid)


# -- Embedded members ------------------------------------------------------------------------------


def test_embedded_member_needs_a_key_or_the_word_insecure() -> None:
    cluster = Cluster(1)

    async def main() -> None:
        for _ in "new store", "store that was insecure":
            with pytest.raises(unisono.UsageError, match="insecure=True"):
                async with cluster.member(1, insecure=False):
                    pass
            async with cluster.member(1, insecure=True) as shared:
                await shared.ready()

    cluster.run(main())


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("daemon:", {"insecure": "false"}),
        ("daemon:", {"insecure": True, "key": KEY}),
        ("shop", {"insecure": True}),
    ],
)
def test_insecure_is_refused_where_it_cannot_be_meant(name: str, options: dict[str, Any]) -> None:
    with pytest.raises(unisono.UsageError, match="insecure"):
        unisono.embedded(name, data_dir="data", **options)


def test_earlier_store_runs_without_a_key_until_it_has_had_one() -> None:
    cluster = Cluster(1)

    async def main() -> None:
        with earlier_level():
            async with cluster.member(1) as old:
                await (await old.open("config", Dict)).set("a", 1)
        async with cluster.member(1, insecure=False) as upgraded:
            assert await (await upgraded.open("config", Dict)).get("a") == 1
            assert "has no key" in (await upgraded.admin.store_status()).warning
            with pytest.raises(unisono.UsageError, match="that level needs a key"):
                await upgraded.admin.raise_level()
        async with cluster.member(1, key=KEY) as keyed:
            await (await keyed.open("config", Dict)).set("b", 2)
        with pytest.raises(unisono.UsageError, match="needs a key"):
            async with cluster.member(1, insecure=False):
                pass

    cluster.run(main())


@pytest.mark.parametrize(("key", "advice"), [(None, "without a key"), (KEY[::-1], "different key")])
def test_new_member_leaves_a_store_with_another_key_running(key: str | None, advice: str) -> None:
    cluster = Cluster(3)

    async def main() -> None:
        async with cluster.member(1, key=key) as one, cluster.member(2, key=key):
            async with cluster.member(3, key=key) as three:
                await asyncio.gather(one.ready(), three.ready())
            cluster.wipe_disk(3)
            cluster.start(3)
            await asyncio.sleep(10)
            async with cluster.member(3, key=KEY) as new:
                await asyncio.sleep(20)
                with pytest.raises(unisono.Unavailable, match=advice):
                    await new.ready(5)
                await (await one.open("config", Dict)).set("a", 1)

    cluster.run(main())


# -- `unisono member` ------------------------------------------------------------------------------


@pytest.fixture
def nodes() -> Iterator[list[Path]]:
    """Run two daemons with an authkey, and yield their instance directories."""
    with private_directory("unisono-") as directory, ExitStack() as stack:
        daemons = make_daemons(directory, 2)
        for each in daemons:
            each.start()
            stack.callback(each.stop)
        await_members(daemons)
        yield [each.directory for each in daemons]


@contextmanager
def members_on(nodes: list[Path], *options: str) -> Iterator[list[Member]]:
    with ExitStack() as stack:
        arguments = [("--daemon", "--instance", x, "--data-dir", x / "store") for x in nodes]
        running = [stack.enter_context(member(*each, *options)) for each in arguments]
        yield running
        assert [each.stop()[0] for each in running] == [0] * len(nodes)


def is_overheard(node: Path) -> bool:
    """Return True if an embedded member without a key gets the store's data."""
    try:
        with blocking.embedded(node, data_dir=node / "user", insecure=True, timeout=60) as user:
            return bool(user.open("config", Dict).get("password") == "tulip")
    except (unisono.PermissionDenied, KeyMissing):
        return False
    finally:
        shutil.rmtree(node / "user")


@pytest.mark.long
def test_members_without_options_keep_the_daemons_users_out(nodes: list[Path]) -> None:
    with members_on(nodes), blocking.connect(nodes[0], timeout=60) as client:
        client.open("config", Dict).set("password", "tulip")
        assert not is_overheard(nodes[1])


@pytest.mark.long
def test_member_without_an_authkey_refuses_to_start(nodes: list[Path]) -> None:
    os.unlink(nodes[0].parent / "authkey")
    result = command("member", "--daemon", "--instance", nodes[0], "--data-dir", nodes[0] / "store")
    assert result.returncode == 1 and "authkey is missing" in result.stderr
    assert "--key-file, or --insecure" in result.stderr


@pytest.mark.long
def test_raising_the_level_gives_an_earlier_store_its_key(nodes: list[Path]) -> None:
    one, two = nodes
    with earlier_level(), members_on(nodes, "--insecure"), blocking.connect(one, timeout=60) as old:
        old.open("config", Dict).set("password", "tulip")
    with members_on(nodes), blocking.connect(one, timeout=60) as client:
        assert "no key" in client.admin.store_status().warning
        assert is_overheard(two), "a member of the previous release must be able to join"
        make_key(two, "other").replace(locate_key(two))
        with pytest.raises(unisono.UsageError, match="different keys"):
            client.admin.raise_level()
        locate_key(two).unlink()
        shutil.copy(locate_key(one), locate_key(two))

        with client.lock("job") as held:
            client.admin.raise_level()
            wait_until(lambda: "no key" not in client.admin.store_status().warning)
            client.open("config", Dict).set("colour", "green")
            held.check()
        assert not is_overheard(two)
        assert client.open("config", Dict).get("password") == "tulip"


@pytest.mark.long
def test_member_follows_the_others_to_the_key(nodes: list[Path]) -> None:
    """It may have missed the raise of the level."""
    one, two = nodes
    with earlier_level(), members_on(nodes, "--insecure"), blocking.connect(one, timeout=60) as old:
        old.open("config", Dict).set("password", "tulip")
    with members_on([one]), members_on([two], f"--key-file={locate_key(one)}"):
        with blocking.connect(two, timeout=60) as client:
            client.open("config", Dict).set("colour", "green")
    with members_on([one]), members_on([two]), blocking.connect(one, timeout=60) as client:
        assert "no key" not in client.admin.store_status().warning
        assert not is_overheard(two)
