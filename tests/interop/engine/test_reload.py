"""Tests configuration reloads with corosync-cfgtool on Unisono and mixed rings."""

import json

import pytest

from tests.rigs.namespaces.conf import CONF_PATH
from tests.rigs.namespaces.ring import UNISONO, MakeLab, RingLab

CFGTOOL = "/usr/sbin/corosync-cfgtool"
CS_ERR_INVALID_PARAM = 7
LOSS_SECONDS_MAX = 20
"""Failure detection timeout. It takes 1.1 s after the reload and 22 s before it."""


def edit(lab: RingLab, n: int, before: str, after: str) -> None:
    """Replace text in host `n`'s corosync.conf."""
    path = lab.network.host(n).path(CONF_PATH)
    text = path.read_text()
    assert before in text
    path.write_text(text.replace(before, after))


def token_of(lab: RingLab, n: int) -> int:
    """Return the effective token timeout on host `n` from CMAP, in milliseconds."""
    result = lab.run(n, "/usr/sbin/corosync-cmapctl", "-g", "runtime.config.totem.token")
    return int(result.stdout.split("=")[1])


@pytest.mark.parametrize(("kinds", "node"), [("uu", 1), ("cu", 1), ("cu", 2), ("uc", 1)])
def test_reload_applies_new_token_timeout_on_all_nodes(
    make_lab: MakeLab, kinds: str, node: int
) -> None:
    lab = make_lab(kinds, totem={"token": 10_000})
    lab.form()
    for n in lab.nodes:
        edit(lab, n, "token: 10000", "token: 500")
    result = lab.run(node, CFGTOOL, "-R")
    assert result.returncode == 0, result.stdout + result.stderr
    lab.wait("the new token timeout", lambda: all(token_of(lab, n) == 500 for n in lab.nodes))
    lab.kill(2)
    lab.wait_views([1], timeout=LOSS_SECONDS_MAX)


def test_reload_is_aborted_if_any_node_has_invalid_file(make_lab: MakeLab) -> None:
    """Corosync reports success in this case and leaves the nodes with different settings."""
    lab = make_lab("uu", totem={"token": 3000})
    lab.form()
    edit(lab, 1, "token: 3000", "token: 500")
    edit(lab, 2, "token: 3000", "token: never")
    result = lab.run(1, CFGTOOL, "-R")
    assert "Could not reload configuration" in result.stdout + result.stderr
    assert result.returncode == CS_ERR_INVALID_PARAM
    assert [token_of(lab, n) for n in lab.nodes] == [3000, 3000]


def test_cfgtool_reopens_rotated_log_file(make_lab: MakeLab) -> None:
    lab = make_lab("u")
    edit(lab, 1, "to_logfile: no", "to_logfile: yes\n  logfile: /run/rotated.log")
    lab.form()
    log = lab.network.host(1).path("/run/rotated.log")
    log.rename(log.with_name("rotated.log.1"))
    result = lab.run(1, CFGTOOL, "-L")
    assert result.returncode == 0, result.stdout + result.stderr
    lab.wait("the log file is recreated", log.exists)


def test_node_added_by_reload_joins_mixed_ring(make_lab: MakeLab) -> None:
    lab = make_lab("ucu")
    third = lab.network.host(3).path(CONF_PATH).read_text()
    node = third[third.index("  node {\n    name: host3") : third.index("logging {")]
    for n in (1, 2):
        edit(lab, n, node, "}\n")
    lab.start(1, 2)
    lab.wait_views([1, 2])
    for n in (1, 2):
        lab.network.host(n).path(CONF_PATH).write_text(third)
    result = lab.run(2, CFGTOOL, "-R")
    assert result.returncode == 0, result.stdout + result.stderr
    lab.start(3)
    lab.wait_views([1, 2, 3])
    status = json.loads(lab.run(1, UNISONO, "status", "--seconds", "0", "--json").stdout)
    assert status["votes"]["expected"] == 3


@pytest.mark.parametrize("node", [1, 2])
def test_key_awaits_a_restart_beside_corosync(make_lab: MakeLab, node: int) -> None:
    def pending() -> list[str]:
        status = json.loads(lab.run(1, UNISONO, "status", "--seconds", "0", "--json").stdout)
        return [item["key"] for item in status["awaiting_restart"]]

    lab = make_lab("uc", totem={"token": 3000})
    lab.form()
    for n in lab.nodes:
        edit(lab, n, "token: 3000", "token: 2000\n  netmtu: 1400")
    assert lab.run(node, CFGTOOL, "-R").returncode == 0
    lab.wait("the new token timeout", lambda: all(token_of(lab, n) == 2000 for n in lab.nodes))
    assert pending() == ["totem.netmtu"]
    assert "await a restart: totem.netmtu" in lab.run(1, UNISONO, "doctor").stdout
    output = lab.run(1, UNISONO, "corosync", "cfgtool", "-R").stdout
    assert "Awaiting a restart: totem.netmtu" in output
    lab.kill(1)
    lab.start(1)
    lab.wait_views([1, 2])
    assert pending() == []
