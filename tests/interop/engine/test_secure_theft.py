"""Tests forward secrecy with traffic recorded from real daemons."""

import sys
from pathlib import Path

from tests.engine.net.ust.attacker import Attacker
from tests.interop.engine.attacker import Recorder
from tests.interop.engine.rings import assert_load_ordered
from tests.rigs.namespaces.conf import AUTHKEY
from tests.rigs.namespaces.ring import DAEMONS, MakeLab, RingLab
from tests.rigs.namespaces.secure import secure
from unisono.engine.net.ust.wire import PacketType

CLUSTER = "unison"
GROUP = "the-secret-choir"
ENCRYPTED_TYPES = (PacketType.ANSWER, PacketType.PAIR, PacketType.GROUP)
LEAK_PATH = "/run/entropy"
LEAKY = str(Path(__file__).with_name("leaky_unisonod.py"))
DAEMONS["l"] = (sys.executable, LEAKY, LEAK_PATH, *DAEMONS["u"][1:])
"""Daemon kind `l`: unisonod with its random secrets leaked to a file."""


def leaked(lab: RingLab) -> list[bytes]:
    """Return all 32-byte secrets that the leaky daemons have generated."""
    data = b"".join(lab.network.host(n).path(LEAK_PATH).read_bytes() for n in lab.nodes)
    return [data[offset : offset + 32] for offset in range(0, len(data), 32)]


def test_stolen_authkey_cannot_decrypt_recorded_traffic(make_lab: MakeLab) -> None:
    with secure("lll", group=GROUP) as lab, Recorder(lab.network.switch.pid) as recorder:
        lab.form()
        assert_load_ordered(lab, messages=50)
        lab.send(2, 30_000)
        lab.finish()
        packets = [datagram.data for datagram in recorder.take()]
        secrets = leaked(lab)
    name = GROUP.encode()
    sensitive = [
        name,
        *secrets,
        *(AUTHKEY[offset : offset + 16] for offset in range(0, len(AUTHKEY), 16)),
    ]
    assert not [packet for packet in packets if any(secret in packet for secret in sensitive)]

    findings = Attacker(AUTHKEY, CLUSTER).attack(packets)
    assert all(findings.seen[kind] >= 3 for kind in ENCRYPTED_TYPES), findings.seen
    assert (
        findings.genuine_macs == findings.seen[PacketType.HELLO] + findings.seen[PacketType.ANSWER]
    )
    assert findings.opened[PacketType.HELLO] == findings.seen[PacketType.HELLO] > 0
    assert [findings.opened[kind] for kind in ENCRYPTED_TYPES] == [0, 0, 0]

    findings = Attacker(AUTHKEY, CLUSTER, secrets=secrets).attack(packets)
    assert findings.opened[PacketType.ANSWER] == findings.seen[PacketType.ANSWER]
    assert findings.opened[PacketType.PAIR] == findings.seen[PacketType.PAIR]
    assert any(name in frame for frame in findings.frames)
