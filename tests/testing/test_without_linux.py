"""Each way to develop and test works with the interfaces that macOS lacks hidden."""

import socket
import stat
from pathlib import Path

import pytest

from tests.store.programs.host import SECONDS_MAX, WebHost, wait_for
from tests.support import without_linux
from tests.support.loopback import LOOP
from unisono import blocking

pytestmark = pytest.mark.long

TESTS = """
import asyncio, celery, pytest, unisono
from unisono import blocking

PRODUCTION = "unisono://production.invalid:7401?credentials=/etc/shop.pem"
app = celery.Celery(broker=PRODUCTION, backend=PRODUCTION)
app.conf.broker_transport = "unisono.contrib.celery:Transport"

def use(cluster):
    with cluster.lock("visit"):
        cluster.open("pages", blocking.Dict).set("home", bytes(500_000), ttl=60)
        return cluster.open("visits", blocking.Counter).add()

async def visit(connection):
    async with connection as cluster, cluster.lock("visit"):
        return await (await cluster.open("visits", unisono.Counter)).add()

def test_store(unisono_store):
    assert use(unisono_store.connect_blocking()) == 1
    assert asyncio.run(visit(unisono.connect())) == 2

@pytest.mark.parametrize("turn", range(2))
def test_celery_starts_empty(unisono_store, turn):
    assert app.send_task("mail", task_id="first").state == "PENDING"
    app.backend.mark_as_done("first", turn)
    assert unisono_store.connect_blocking().open("celery/queue/celery", blocking.Queue).count() == 1

def test_embedded():
    assert asyncio.run(visit(unisono.embedded("shop", data_dir="data"))) == 1
    with blocking.embedded("shop", data_dir="data") as cluster:
        assert use(cluster) == 2
        with pytest.raises(unisono.ConfigError, match="needs Linux"):
            cluster.admin.serve("unix:public", users=["nobody"]).__enter__()
    with pytest.raises(unisono.UsageError, match="needs Linux"):
        blocking.embedded("shop", listen="127.0.0.1:7400", key_file="key").__enter__()

def test_simulator(cluster):
    async def greet(instance):
        async with unisono.connect(instance) as node, node.group("duty") as group:
            await group.send(b"hello")
        greeted.set()

    async def main():
        simulated.spawn(1, greet)
        await asyncio.wait_for(greeted.wait(), 5)

    simulated, greeted = cluster(2), asyncio.Event()
    simulated.run(main())

def test_missing_url(monkeypatch):
    monkeypatch.delenv("UNISONO_URL")
    with pytest.raises(unisono.UnisonoError, match="UNISONO_URL"):
        use(blocking.connect(timeout=0.05))
    with pytest.raises(unisono.UnisonoError, match="UNISONO_URL"):
        use(blocking.connect(timeout=0.05).__enter__())
    with pytest.raises(unisono.UnisonoError, match="UNISONO_URL"):
        asyncio.run(visit(unisono.connect(timeout=0.05)))
"""


def test_fixtures_and_embedded_member(tmp_path: Path) -> None:
    (tmp_path / "test_app.py").write_text(TESTS)
    (deep := tmp_path / ("deep" * 20)).mkdir()
    with WebHost(tmp_path) as host:
        host.environment["TMPDIR"] = str(deep)
        options = "--disable-plugin-autoload", "-p", "unisono.testing.plugin", "--tb=short"
        assert host.start(without_linux.__file__, "pytest", *options).wait(SECONDS_MAX) == 0


def test_member(tmp_path: Path) -> None:
    """It serves a private socket, which it restores, and TLS."""
    with socket.create_server((f"{LOOP}.79.1", 0)) as probe:
        address = "{}:{}".format(*probe.getsockname())
    path = tmp_path / "member.sock"
    with WebHost(tmp_path) as host:

        def start(command: str):
            return host.start(without_linux.__file__, "unisono", *command.split())

        member = start(f"member --data-dir data --key-file key --serve unix:{path} {address}")
        wait_for(lambda: member.poll() is not None or (tmp_path / "data/member.blackbox").exists())
        path.unlink()
        assert start("auth credentials web --key-file key --output web.pem").wait() == 0
        for url, credentials in (f"unix:{path}", None), (f"tls://{address}", tmp_path / "web.pem"):
            with blocking.connect(url, credentials=credentials, timeout=SECONDS_MAX) as cluster:
                cluster.open("visits", blocking.Counter).add()
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
        assert start("admin status").wait() == 0
        member.terminate()
        assert member.wait() == 0
