"""Tests the Python client with Corosync, and in groups shared with libcpg clients."""

import sys
from pathlib import Path

import pytest

from tests.interop.engine.rings import assert_same
from tests.rigs.namespaces.ring import MakeLab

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
