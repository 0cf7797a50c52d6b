"""Key rotations of three real members that crash, under continuous writes and a held lock."""

import asyncio
import base64
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

import unisono
from tests.rigs.processes.programs import Process, running
from tests.store.server.admin.test_key_rotation import NEW, issue, put, run, working
from tests.store.server.gateway.test_authentication import KEY, assert_refused
from unisono import blocking
from unisono.cli.demo.local_cluster import configuration, end_lock_delay, free_network

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]
NODES = 1, 2, 3


class KeyedHosts(ExitStack):
    """Three hosts, each with a key file of its own."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory, self.network = directory, free_network(3)
        self.addresses = {node: f"{self.network}{node}:17680" for node in NODES}
        self.url = "tls://" + ",".join(self.addresses.values())
        self.pem = issue(directory / "web.pem", KEY)
        self.keys = {node: put(directory / f"key{node}", KEY) for node in NODES}
        self.processes: dict[str, Process] = {}

    def spawn(self, name: str, program: str, *arguments: object, **variables: str) -> None:
        command = Path(sys.executable).with_name(program), *arguments
        self.processes[name] = self.enter_context(running(*command, variables=variables))

    def kill(self, name: str) -> None:
        with self.processes.pop(name) as process:
            process.kill()

    def at(self, node: int) -> tuple[str, Path]:
        return "--data-dir", self.directory / f"data{node}"

    def instance(self, node: int) -> tuple[str, Path]:
        return "--instance", self.directory / str(node)

    def start(self, node: int, *options: object, **variables: str) -> None:
        common = *self.at(node), "--serve", self.addresses[node]
        self.spawn(f"member{node}", "unisono", "member", *common, *options, **variables)

    def start_standalone(self, node: int) -> None:
        """Node 3 has its key in the environment."""
        ring = "--listen", self.addresses[node], "--peers", *self.addresses.values()
        variable = "base64:" + base64.b64encode(self.keys[node].read_bytes()).decode()
        file = () if node == 3 else ("--key-file", self.keys[node])
        self.start(node, *ring, *file, UNISONO_KEY=variable)

    async def start_on_daemon(self, node: int, key: Path) -> None:
        instance = self.instance(node)
        if f"daemon{node}" not in self.processes:
            instance[1].mkdir(0o700, exist_ok=True)
            text = configuration(3, self.network, self.keys[node]).encode()
            options = "-f", "-c", put(instance[1] / "conf", text), "--node-id", node
            self.spawn(f"daemon{node}", "unisonod", *options, *instance)
        while await run("show", *instance):
            await asyncio.sleep(0.5)
        self.start(node, "--daemon", *instance, "--key-file", key)

    async def ready(self, node: int) -> None:
        url = f"tls://{self.addresses[node]}"
        async with unisono.connect(url, credentials=self.pem, timeout=60) as client:
            await client.ready(60)

    async def end_lock_delay(self) -> None:
        await asyncio.to_thread(end_lock_delay, Path(self.at(1)[1], "owner.sock"))

    async def restart(self, node: int) -> None:
        self.kill(f"member{node}")
        self.start_standalone(node)
        await self.ready(node)

    def client(self) -> unisono.Cluster:
        return unisono.connect(self.url, credentials=self.pem, lease=60, timeout=60)

    async def assert_refuse(self, key: bytes) -> None:
        old = issue(self.directory / "old.pem", key)
        await assert_refused(unisono.connect(self.url, credentials=old), "removed key")


@pytest.fixture
def hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KeyedHosts]:
    with KeyedHosts(tmp_path_factory.mktemp("keys")) as hosts:
        yield hosts


async def test_members_crash_at_every_step(
    hosts: KeyedHosts, capfd: pytest.CaptureFixture[str]
) -> None:
    hosts.keys[2].unlink()
    hosts.keys[2].symlink_to(put(hosts.directory / "secret", KEY))
    for node in NODES:
        hosts.start_standalone(node)
    await hosts.end_lock_delay()
    async with working(hosts.client()):
        with blocking.connect(hosts.url, credentials=hosts.pem, lease=60, timeout=60) as other:
            with other.lock("blocking") as lock:
                assert await run("install", put(hosts.directory / "new", NEW), *hosts.at(1)) == 0
                await hosts.restart(1)
                assert await run("use", *hosts.at(2)) == 0
                await hosts.restart(2)
                issue(hosts.pem, NEW)
                assert await run("remove", *hosts.at(3)) == 0
                await hosts.restart(3)
                lock.check()
        await hosts.assert_refuse(KEY)
        for is_forced in (False, True):  # node 3 misses a rotation
            hosts.kill("member3")
            assert await run("install", "--generate", *hosts.at(1)) == 0
            assert await run("use", *hosts.at(1)) == 0
            if is_forced:
                issue(hosts.pem, hosts.keys[1].read_bytes())
                assert await run("remove", *hosts.at(1)) == 1
                assert f"may lack the new key: {hosts.addresses[3]}" in capfd.readouterr().err
                assert await run("remove", "--force", *hosts.at(1)) == 0
                put(hosts.keys[3], hosts.keys[1].read_bytes())
            hosts.start_standalone(3)
            await hosts.ready(3)
            if not is_forced:
                issue(hosts.pem, hosts.keys[1].read_bytes())
                assert await run("remove", *hosts.at(1)) == 0
        await hosts.assert_refuse(NEW)


async def test_members_follow_their_daemons(
    hosts: KeyedHosts, capfd: pytest.CaptureFixture[str]
) -> None:
    """Member 3 has a copy of the key, which is updated only after it has restarted."""
    copy = put(hosts.directory / "copy", KEY)
    await asyncio.gather(*map(hosts.start_on_daemon, NODES, (hosts.keys[1], hosts.keys[2], copy)))
    await hosts.end_lock_delay()
    async with working(hosts.client()):
        assert await run("install", put(hosts.directory / "new", NEW), *hosts.instance(1)) == 0
        assert await run("use", *hosts.instance(2)) == 0
        assert await run("remove", "--timeout", 4, *hosts.instance(1)) == 1
        errors = capfd.readouterr().err
        assert "clients still have its credentials: web" in errors
        assert "node3. Check their key files" in errors
        hosts.kill("member3")
        await hosts.start_on_daemon(3, copy)
        while "without authenticating" not in capfd.readouterr().err:
            await asyncio.sleep(0.5)
        previous = put(hosts.directory / "copy.previous", KEY)
        put(copy, NEW)
        await hosts.ready(3)
        issue(hosts.pem, NEW)
        assert await run("remove", *hosts.instance(1)) == 0
        previous.unlink()
        hosts.kill("member2")
        await hosts.start_on_daemon(2, hosts.keys[2])
        await hosts.ready(2)
        await asyncio.sleep(2)
        await hosts.assert_refuse(KEY)
