"""Tests the Python client with Corosync, and in groups shared with libcpg clients."""

import sys
from pathlib import Path

import pytest

from tests.interop.engine.rings import assert_same
from tests.rigs.namespaces.ring import CONF_PATH, MakeLab

PY_NODE = str(Path(__file__).with_name("py_node.py"))


@pytest.mark.parametrize("ipc", ["shm", pytest.param("socket", marks=pytest.mark.slow)])
@pytest.mark.parametrize(
    ("kinds", "protocols"),
    [
        pytest.param("cc", {1: "auto"}, id="corosync-auto"),
        pytest.param("ccc", {1: "qb", 3: "qb"}, id="corosync-qb", marks=pytest.mark.slow),
        pytest.param("cu", {2: "stream"}, id="mixed-stream", marks=pytest.mark.slow),
        pytest.param("cu", {1: "auto", 2: "auto"}, id="mixed-auto"),
        pytest.param("uu", {2: "qb"}, id="ours-qb"),
        pytest.param("uuu", {1: "stream", 3: "stream"}, id="ours-stream-beside-libcpg"),
        pytest.param(
            "uuu", {1: "stream", 2: "stream", 3: "stream"}, id="ours-stream", marks=pytest.mark.slow
        ),
    ],
)
def test_python_and_libcpg_clients_deliver_same_order(
    make_lab: MakeLab, kinds: str, protocols: dict[int, str], ipc: str
) -> None:
    lab = make_lab(kinds, system={"qb_ipc_type": ipc})
    lab.form()
    for n, protocol in protocols.items():
        lab.join(n, [sys.executable, PY_NODE, protocol])
    lab.wait_views()
    lab.mark("start")
    lab.send(1000, 100)
    lab.finish()
    lab.send(5, 100_000)
    lab.finish()
    lab.send(2, 1_000_000)
    lab.finish()
    assert_same(lab.mark("end"), 1007 * len(kinds))


COMMIT = """
import asyncio, unisono
from unisono import blocking

def commit_blocking():
    with blocking.connect("daemon:", protocol="qb") as cluster, cluster.group("orders") as group:
        group.commit(b"order")

async def commit():
    async with unisono.connect("daemon:") as cluster, cluster.group("orders") as group:
        await group.commit(b"order")

for call in (commit_blocking, lambda: asyncio.run(commit())):
    try:
        call()
        print("committed")
    except unisono.UnisonoError as error:
        print(type(error).__name__)
"""


@pytest.mark.parametrize("kinds", ["ccc", pytest.param("uuu", marks=pytest.mark.slow)])
def test_only_the_quorate_side_commits(make_lab: MakeLab, kinds: str) -> None:
    lab = make_lab(kinds)
    lab.form()
    lab.network.partition(1)
    lab.wait_views([1])
    lab.wait_views([2, 3])
    outcomes = [lab.run(n, sys.executable, "-c", COMMIT).stdout.split() for n in (1, 2)]
    assert outcomes == [2 * ["CommitUnknown"], 2 * ["committed"]]


@pytest.mark.parametrize(("kinds", "outcome"), [("cu", "UsageError"), ("c", "committed")])
def test_only_a_single_node_commits_without_a_quorum_provider(
    make_lab: MakeLab, kinds: str, outcome: str
) -> None:
    lab = make_lab(kinds)
    for n in lab.nodes:
        path = lab.network.host(n).path(CONF_PATH)
        path.write_text(path.read_text().replace("provider: corosync_votequorum", ""))
    lab.form()
    for n in lab.nodes:
        assert lab.run(n, sys.executable, "-c", COMMIT).stdout.split() == 2 * [outcome]
