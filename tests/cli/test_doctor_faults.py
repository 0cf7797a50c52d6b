"""Tests of `unisono doctor` on simulated clusters, during a fault and after it has ended."""

from typing import Any

import pytest

from tests.cli.observed_cluster import EPOCH_NS, SYSTEMD, ObservedCluster
from unisono._base.ids import SECOND, NodeId
from unisono._base.log_events import Log, LogEvent
from unisono.cli.doctor.ring_rules import examine
from unisono.cli.health import list_faulty_peers
from unisono.store.metrics import measure_status

ALL = (1, 2, 3, 4, 5)
FAULTS = {
    "stop 3": "stopped",
    "crash 3": "crashed",
    "cut 3": "silent",
    "pause 3 19000": "paused",
    "stutter 3 5000 6000": "paused",
    "stutter 3 200 250": "paused",
    "stale 3": "config_mismatch",
    "cut 3 out": "one_way",
    "cut 3 in": "one_way",
    "cut 3 peers=4": "partition",
    "flap 3 4000 7000": "link_flapping",
    "delay 3 300 out": "latency",
    "delay 3 3000 out": "latency",
    "delay all 300 out": "latency",
    "loss 3 0.2": "loss",
    "loss all 0.2": "loss",
    "mtu 3 1124": "mtu",
    "mtu all 1124": "mtu",
    "cut 3 link=0": "link_down",
    "loss 3 0.2 link=0": "loss",
    "delay 3 300 out link=0": "latency",
    "flap 3 4000 7000 link=0": "link_flapping",
}
"""Each fault and its cause. The network faults can also precede the start of node 3."""
NETWORK_FAULTS = list(FAULTS)[list(FAULTS).index("cut 3 out") :]
LOOKS_SILENT = ("pause 3 19000", "cut 3 out")
SAMPLE = {("stop 3", "knet", False), ("cut 3 peers=4", "ust", True)}
CELLS = [
    pytest.param(*cell, marks=pytest.mark.long if cell in SAMPLE else pytest.mark.slow)
    for fault in FAULTS
    for transport in ("ust", "knet")
    for is_joining in ((False, True) if fault in NETWORK_FAULTS else (False,))
    for cell in [(fault, transport, is_joining)]
]


def formed(transport: str, started: Any = None, **options: Any) -> ObservedCluster:
    cluster = ObservedCluster(transport, **options)
    cluster.gray.poll_ns = SECOND
    cluster.gray.form(started)
    return cluster


def recover(cluster: ObservedCluster) -> None:
    gray = cluster.gray
    gray.restore()
    gray.wait(1)
    assert gray.run_until_converged(gray.now + 120 * SECOND)
    gray.wait(3)


@pytest.mark.parametrize(("fault", "transport", "is_joining"), CELLS)
def test_leading_finding_names_node_and_cause(fault: str, transport: str, is_joining: bool) -> None:
    cluster = formed(transport, (1, 2, 4, 5) if is_joining else ALL, links=1 + ("link=" in fault))
    cluster.gray.degrade(fault)
    if is_joining:
        cluster.gray.start(NodeId(3))
    cluster.gray.wait(16)
    nodes = ALL if " all " in fault else (3, 4) if "peers=4" in fault else (3,)
    during = cluster.doctor().findings[0]
    cause = "silent" if fault in LOOKS_SILENT else FAULTS[fault]
    assert (during.cause, during.nodes, during.end) == (cause, nodes, None)
    recover(cluster)
    after = cluster.doctor().findings[0]
    assert (after.cause, after.nodes) == (FAULTS[fault], nodes)
    assert nodes == ALL or "node3 (node 3)" in after.text


@pytest.mark.long
@pytest.mark.parametrize("fault", ["cut 3 out", "delay 3 700 out", "loss 3 0.2"])
def test_no_node_blames_a_healthy_peer_while_a_fault_sets_in(fault: str) -> None:
    cluster, blamed = formed("ust", nodes=3), set()
    cluster.gray.wait(1.3)
    cluster.gray.degrade(fault)
    for _ in range(100):
        cluster.gray.wait(0.05)
        for node in (1, 3):
            peers = list_faulty_peers(cluster.nodes[node].status())
            blamed |= {peer["node"] for peer in peers}
    assert blamed == {3}


@pytest.mark.long
@pytest.mark.parametrize("transport", ["ust", "knet"])
def test_staggered_start_is_no_fault(transport: str) -> None:
    cluster = formed(transport, (1, 2), nodes=3)
    cluster.gray.wait(8)
    cluster.gray.form([3])
    cluster.gray.wait(4)
    assert cluster.doctor() == ("healthy", [], [])


@pytest.mark.long
def test_late_starter_whose_links_fail_has_not_crashed() -> None:
    cluster = formed("ust", (1, 2), nodes=3)
    cluster.gray.degrade("delay all 300 out")
    cluster.gray.start(NodeId(3))
    cluster.gray.wait(8)
    causes = [finding.cause for finding in cluster.doctor().findings]
    assert "latency" in causes and "crashed" not in causes


@pytest.mark.long
@pytest.mark.parametrize("is_restart", [False, True])
def test_last_report_of_a_silent_node_does_not_backdate_its_silence(is_restart: bool) -> None:
    cluster = formed("knet", (1, 2, 3) if is_restart else (1, 3), nodes=3)
    if is_restart:
        cluster.gray.degrade("stop 2")
    cluster.gray.wait(4)
    cluster.status()  # node 3 reports that it cannot reach node 2, and is never asked again
    cluster.gray.restore()
    cluster.gray.form(() if is_restart else [2])
    cluster.gray.wait(20)
    cut_at = (EPOCH_NS + cluster.gray.now) / SECOND
    cluster.gray.degrade("cut 3")
    cluster.gray.wait(12)
    (finding,) = [each for each in cluster.doctor().findings if each.end is None]
    assert (finding.cause, finding.nodes) == ("silent", (3,))
    assert finding.start == pytest.approx(cut_at, abs=4)


@pytest.mark.long
def test_nodes_that_start_together_are_no_fault() -> None:
    cluster = formed("knet", (3, 4, 5))
    cluster.gray.wait(2)
    for node in (1, 2):
        cluster.gray.start(NodeId(node))
    cluster.gray.wait(7)
    for node in (1, 3):
        status = cluster.status(node)
        assert examine(status, SYSTEMD) == ("healthy", [], [])
        assert "excluded" not in {item["kind"] for item in status["diagnosis"]["incidents"]}


@pytest.mark.long
@pytest.mark.parametrize(
    ("state", "cause", "expected"),
    [
        ("excluded", "joining", "is being admitted"),
        ("later", "unknown", "is not in the ring"),  # a later release may add states
    ],
)
def test_node_that_answers_from_outside_the_ring_is_named(
    state: str, cause: str, expected: str
) -> None:
    status = formed("knet", nodes=3).status()
    status["members"] = [1, 2]
    status["daemon"]["transport"]["health"][-1].update(state=state, cause=cause)
    (finding,) = examine(status, SYSTEMD).findings
    assert finding.nodes == (3,) and expected in finding.text


@pytest.mark.long
@pytest.mark.parametrize("transport", ["ust", "knet"])
def test_lossy_member_is_named(transport: str) -> None:
    cluster = formed(transport, nodes=3)
    cluster.gray.degrade("loss 3 0.1")
    cluster.gray.wait(30)
    status = cluster.status()
    assert status["members"] == [1, 2, 3]
    finding = examine(status, SYSTEMD).findings[0]
    assert (finding.cause, finding.nodes, finding.end) == ("loss", (3,), None)
    samples = {family.name: dict(samples) for family, samples in measure_status(status)}
    loss = samples["unisono_link_loss_ratio"]
    assert loss["2", "0"] == 0 and loss["3", "0"] >= 0.05


@pytest.mark.long
def test_clean_stop_is_reported_until_it_is_old() -> None:
    cluster = formed("knet", nodes=3)
    cluster.gray.degrade("stop 3")
    cluster.gray.wait(4)
    state, (finding,), _ = cluster.doctor()
    assert (state, finding.cause) == ("degraded", "stopped")
    assert "firewall" not in finding.remedy
    recover(cluster)
    status = cluster.status()
    state, (finding,), _ = examine(status, SYSTEMD)
    assert (state, finding.cause) == ("recovered", "stopped")
    assert finding.end is not None
    state, findings, (note,) = examine(status, SYSTEMD, minutes=0)
    assert (state, findings) == ("healthy", [])
    assert "--since" in note
    assert [(item.cause, item.nodes) for item in cluster.doctor(3).findings] == [("stopped", (3,))]


def test_unexplained_removal_is_reported_as_unknown() -> None:
    cluster = formed("knet", nodes=3)
    text = "A new membership (1.9) was formed. Members left: 3"
    cluster.nodes[1].log(Log(LogEvent.VIEW_INSTALLED, 1, 9, text))
    (finding,) = cluster.doctor().findings
    assert (finding.cause, finding.nodes) == ("unknown", (3,))
    assert "not known" in finding.text


@pytest.mark.long
def test_faults_that_a_peer_reports_about_itself_are_named() -> None:
    cluster = formed("ust", nodes=3)
    cluster.nodes[2].log(Log(LogEvent.DISK_WRITE_PENDING, 2, 4_000, "ringid_2"))
    cluster.nodes[3].log(Log(LogEvent.CLIENT_ASLEEP, 3, 77, "pid 77"))
    cluster.nodes[3].clock_ahead_ns = -7_200 * SECOND
    findings = cluster.doctor().findings
    assert [(finding.cause, finding.nodes) for finding in findings] == [
        ("slow_disk", (2,)),
        ("client_backlog", (3,)),
        ("clock_offset", (3,)),
    ]
    assert "7,200 s behind" in findings[2].text
    assert "pid 77" in cluster.doctor(3).findings[1].text
