"""Doctor's advice on Proxmox's watchdog, followed on 16 nodes that have the timers of 32.

A node loses power, and the test measures how long the others cannot deliver a message. That needs
an idle machine. `pytest -s` shows the figures.
"""

import json
import os
import re
import time

import pytest

from tests.rigs.namespaces.conf import CONF_PATH
from tests.rigs.namespaces.ring import UNISONO, MakeLab, RingLab
from tests.rigs.namespaces.secure import install_key, status
from unisono.cli.doctor.unit_rules import PROXMOX_OUTAGE_SECONDS_MAX, worst_outage_seconds

pytestmark = pytest.mark.slow

NODES = 16
TIMERS = {"token": 3_000 + (32 - NODES) * 650, "token_coefficient": 650}
CRYPTO = {"crypto_cipher": "aes256", "crypto_hash": "sha256"}
FORMING_SECONDS_MAX = 5
"""What doctor leaves out: the time that 16 daemons on one machine take to form the new ring."""


def start(make_lab: MakeLab, kind: str) -> RingLab:
    lab = make_lab(kind * NODES, "knet", totem=TIMERS | CRYPTO)
    for n in lab.nodes:
        install_key(lab, n)
    lab.start()
    lab.wait_views(timeout=180)
    return lab


def measure_outage(lab: RingLab, n: int) -> float:
    """Cut the power of node `n`, and return the seconds until all others deliver a message."""
    lab.mark(f"before{n}")
    lab.network.unplug(n)  # first, because a dead host sends no ICMP errors
    began = time.monotonic()
    lab.kill(n)
    lab.wait_views(lab.clients, timeout=180)
    lab.mark(f"after{n}")
    seconds = time.monotonic() - began
    print(f"{len(lab.clients)} survivors: {seconds:.1f} s, load {os.getloadavg()[0]:.1f}")
    return seconds


def advice(lab: RingLab) -> list[str]:
    """Return what doctor says about the watchdog on the first host."""
    report = json.loads(lab.run(1, UNISONO, "doctor", "--json").stdout)["daemons"]["unisonod"]
    found = [item for item in report["findings"] if item["cause"] == "unsafe_fencing"]
    return [f"{item['text']}. {item['remedy']}" for item in found]


def test_advised_setting_ends_the_outage_before_the_watchdog_expires(make_lab: MakeLab) -> None:
    lab = start(make_lab, "r")
    lab.network.host(1).path("/run/watchdog-mux.active").mkdir()
    (text,) = advice(lab)
    assert "for 49.5 s" in text
    assert PROXMOX_OUTAGE_SECONDS_MAX < measure_outage(lab, NODES) < 49.5 + FORMING_SECONDS_MAX

    lab.network.plug(NODES)
    (setting,) = re.findall(r"Set `(.*?)`", text)
    for n in lab.nodes:
        configuration = lab.configuration.replace("totem {", f"totem {{\n{setting}")
        lab.network.host(n).path(CONF_PATH).write_text(configuration)
    lab.start(NODES)
    lab.wait_views(timeout=180)
    lab.network.host(1).check(UNISONO, "admin", "reload")
    lab.read_events_for(49.5 + FORMING_SECONDS_MAX)  # promises under the old timers must run out
    assert advice(lab) == []
    predicted = worst_outage_seconds(status(lab, 1))
    assert predicted == 4.875
    assert measure_outage(lab, NODES) < predicted + FORMING_SECONDS_MAX


def test_corosync_has_the_same_outage(make_lab: MakeLab) -> None:
    seconds = measure_outage(start(make_lab, "c"), NODES)
    assert PROXMOX_OUTAGE_SECONDS_MAX < seconds < 49.5 + FORMING_SECONDS_MAX


def test_setting_is_not_advised_in_a_mixed_ring(make_lab: MakeLab) -> None:
    lab = make_lab("rc", "knet", totem={"token": 22_500, "failover_timeout": 3_000})
    lab.form()
    lab.network.host(1).path("/run/watchdog-mux.sock").touch()
    (text,) = advice(lab)
    assert "for 49.5 s" in text and "has no effect while a member runs Corosync" in text
