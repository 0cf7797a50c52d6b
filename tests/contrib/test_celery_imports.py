"""Airflow sends each task from a new process with a deadline, and imports take most of the time."""

import subprocess
import sys

import pytest

from tests.rigs.processes.members import members

pytestmark = pytest.mark.long

PROGRAM = """
import sys
from celery import Celery

app = Celery(broker=sys.argv[1], backend=sys.argv[1])
app.conf.broker_transport = "unisono.contrib.celery:Transport"
for name in sys.argv[2:]:
    __import__(name)
before = {*sys.modules}
app.send_task("add")
print(*sys.modules.keys() - before)
"""
HEAVY = (
    "asyncio",
    "celery.beat",
    "cryptography",
    "ctypes",
    "h11",
    "rich",
    "unisono.engine.client.sync",
    "unisono.engine.config",
    "unisono.engine.wire",
    "unisono.replication.protocol",
    "unisono.store.client.aio",
    "unisono.store.embedded",
    "unisono.store.server",
    "unisono.store.state",
)


def list_imports(url: str, *preloaded: str) -> set[str]:
    command = sys.executable, "-c", PROGRAM, url, *preloaded
    return {*subprocess.check_output(command, text=True).split()}


def test_first_send_imports_only_the_blocking_client() -> None:
    with members(1) as cluster:
        over_socket = f"unisono://{cluster.sockets[0]}?timeout=60"
        over_tls = f"unisono://{cluster.tls[0]}?timeout=60&credentials={cluster.credentials}"
        for url in over_socket, over_tls:
            modules = list_imports(url)
            assert "unisono.store.client.sync.session" in modules
            assert modules.isdisjoint(HEAVY), modules.intersection(HEAVY)
        late = list_imports(over_socket, "unisono.contrib.celery")
    assert not [name for name in late if name.startswith(("unisono", "msgspec"))]
