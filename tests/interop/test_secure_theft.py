"""Traffic of real daemons is recorded, and their authkey stolen afterwards."""

from collections.abc import Callable

from tests.engine.net.ust.attacker import Attacker
from tests.interop.attacker import Recorder
from tests.interop.lab import Lab
from tests.interop.rings import assert_load_ordered
from tests.interop.secure_lab import AUTHKEY, leaked, secure
from unisono._engine.net.ust.wire.header import PacketType

CLUSTER = "unison"
GROUP = "the-secret-choir"
CLOSED = (PacketType.ANSWER, PacketType.PAIR, PacketType.GROUP)


def test_recordings_when_the_authkey_is_stolen_later_then_only_the_daemons_secrets_open_them(
    laboratory: Callable[..., Lab],
) -> None:
    with secure("lll", group=GROUP) as lab, Recorder(lab.network) as recorder:
        lab.form()
        assert_load_ordered(lab, messages=50)
        lab.send(2, 30_000)
        lab.finish()
        packets = [datagram.data for datagram in recorder.take()]
        secrets = leaked(lab)
    name = GROUP.encode()
    held = [name, *secrets, *(AUTHKEY[at : at + 16] for at in range(0, len(AUTHKEY), 16))]
    assert not [packet for packet in packets if any(secret in packet for secret in held)]

    findings = Attacker(AUTHKEY, CLUSTER).attack(packets)
    assert all(findings.seen[kind] >= 3 for kind in CLOSED), findings.seen
    assert (
        findings.genuine_macs == findings.seen[PacketType.HELLO] + findings.seen[PacketType.ANSWER]
    )
    assert findings.opened[PacketType.HELLO] == findings.seen[PacketType.HELLO] > 0
    assert [findings.opened[kind] for kind in CLOSED] == [0, 0, 0]

    findings = Attacker(AUTHKEY, CLUSTER, secrets=secrets).attack(packets)
    assert findings.opened[PacketType.ANSWER] == findings.seen[PacketType.ANSWER]
    assert findings.opened[PacketType.PAIR] == findings.seen[PacketType.PAIR]
    assert any(name in frame for frame in findings.frames)
