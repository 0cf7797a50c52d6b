"""Tests the life of a Proxmox VE cluster, with Corosync as the control.

CI uses a stand-in for the cluster file system. The slow tests use the real one, if `UNISONO_PMXCFS`
has its path, and the real `pvecm`, if `UNISONO_PVECM` has its path too. See tests/README.md.
"""

import json
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.interop.engine.proxmox.cluster import Cluster, FileSystem, pmxcfs, stand_in
from tests.rigs.namespaces.ring import UNISONO, MakeLab

COROSYNC, UNISONO_AS_COROSYNC = "c", "r"

pytestmark = pytest.mark.parametrize(
    ("file_system", "kind"),
    [
        pytest.param("stand-in", UNISONO_AS_COROSYNC, id="stand_in-unisono"),
        pytest.param("stand-in", COROSYNC, id="stand_in-corosync", marks=pytest.mark.slow),
        pytest.param("pmxcfs", UNISONO_AS_COROSYNC, id="pmxcfs-unisono", marks=pytest.mark.slow),
        pytest.param("pmxcfs", COROSYNC, id="pmxcfs-corosync", marks=pytest.mark.slow),
    ],
    indirect=["file_system"],
)
Form = Callable[[str], Cluster]


def program_from(variable: str) -> Path | None:
    """Return the program that a variable names. A wrong path is an error, not a reason to skip."""
    return Path(value).resolve(strict=True) if (value := os.environ.get(variable)) else None


@pytest.fixture
def file_system(request: pytest.FixtureRequest) -> FileSystem:
    if request.param == "stand-in":
        if not all(Path(f"/usr/include/corosync/{name}.h").exists() for name in ("cmap", "quorum")):
            pytest.skip("not installed: libcmap-dev libquorum-dev (run `make setup` as root)")
        return stand_in()
    if not (program := program_from("UNISONO_PMXCFS")):
        pytest.skip("UNISONO_PMXCFS is not set")
    return pmxcfs(program, program_from("UNISONO_PVECM"))


@pytest.fixture
def form(make_lab: MakeLab, file_system: FileSystem) -> Form:
    """Provide a function that creates a host for each letter, and starts the first three."""

    def start(kinds: str) -> Cluster:
        cluster = Cluster(make_lab(kinds), file_system, [1, 2, 3])
        cluster.form()
        return cluster

    return start


def awaited_nodes(cluster: Cluster) -> list[int]:
    status = json.loads(cluster.host(1).run(UNISONO, "status", "--seconds", "0", "--json").stdout)
    return [item["node"] for item in status["reload_waits_for"]]


def check_late_reload(cluster: Cluster, late: int) -> None:
    """Check the state after a reload for which the file of node `late` has not arrived."""
    assert cluster.local_configuration(late) != cluster.local_configuration(1)
    if cluster.lab.kinds[1] == COROSYNC:
        assert cluster.reloads[-1].returncode == 0
        return
    assert cluster.reloads[-1].returncode != 0
    view = cluster.view(1)
    assert view
    assert view.config_version == cluster.config_version - 1
    cluster.wait("status names the late node", lambda: awaited_nodes(cluster) == [late])


def catch_up(cluster: Cluster, late: int) -> None:
    """Wait for the late file. Only Corosync needs another reload, which Proxmox would not run."""
    text = cluster.local_configuration(1)
    cluster.wait("the late file", lambda: cluster.local_configuration(late) == text)
    if cluster.lab.kinds[1] == COROSYNC:
        key = cluster.host(late).check("corosync-cmapctl", "-g", "totem.config_version")
        assert int(key.split()[-1]) == cluster.config_version - 1
        cluster.host(late).check("corosync-cfgtool", "-R")


def test_nodes_are_added_and_deleted_with_one_late_file(
    form: Form, kind: str, file_system: FileSystem
) -> None:
    """A new node also gets a key that everyone can read, and all files by state transfer."""
    cluster = form(kind * (5 if file_system.is_pmxcfs else 4))
    cluster.write(cluster.nodes)
    newcomers = cluster.lab.nodes[3:]
    for n in newcomers:
        with cluster.frozen(3):
            tool = cluster.start_adding(n)
            check_late_reload(cluster, 3)
        catch_up(cluster, 3)
        if tool:
            cluster.finish(tool)
        cluster.settle()
        cluster.write(cluster.nodes)
    for n in newcomers:
        cluster.shut_down(n)
        cluster.settle(cluster.nodes - {n})
        with cluster.frozen(2):
            cluster.delete(n)
            check_late_reload(cluster, 2)
        catch_up(cluster, 2)
        cluster.settle()
    assert len(cluster.reloads) == 2 * len(newcomers)
    # Two nodes have quorum only if the votes have followed the nodelist back to three.
    cluster.shut_down(3)
    cluster.settle([1, 2])


@pytest.mark.slow
def test_deleting_a_running_node_stops_its_daemon(form: Form, kind: str) -> None:
    cluster = form(kind * 3)
    daemon = cluster.lab.daemons.pop(3)
    cluster.delete(3)
    cluster.wait("the daemon exits", lambda: daemon.poll() is not None)
    cluster.write(cluster.nodes)
    cluster.settle()
    assert not cluster.can_write(3)


def test_minority_is_read_only_and_catches_up_after_partition(form: Form, kind: str) -> None:
    """The minority has the lowest ID, so it starts the state transfer although it is behind."""
    cluster = form(kind * 3)
    cluster.write(cluster.nodes, count=20)
    cluster.settle()
    cluster.lab.network.partition(1)
    cluster.wait_online([1])
    cluster.settle([2, 3])
    assert not cluster.can_write(1)
    cluster.write([2, 3], count=10, size=cluster.file_system.file_bytes_max)
    assert len(cluster.missing_files(1)) == 20
    cluster.lab.network.heal()
    cluster.settle()
    cluster.write(cluster.nodes)
    cluster.settle()


@pytest.mark.parametrize(
    "moving",
    [pytest.param([3], id="last"), pytest.param([1, 2, 3], id="all", marks=pytest.mark.slow)],
)
def test_rolling_move_from_corosync_and_back(form: Form, kind: str, moving: list[int]) -> None:
    """The file systems keep running, and each step has writes and a change of corosync.conf."""
    cluster = form("".join(COROSYNC if n in moving else kind for n in (1, 2, 3)))
    for target in (kind, COROSYNC):
        for n in moving:
            cluster.replace_daemon(n, target)
            cluster.settle()
            cluster.edit()
            assert cluster.reloads[-1].returncode == 0
            cluster.write(cluster.nodes)
            cluster.settle()
