"""Tests for derived timeouts, against values observed on Corosync, and for their bounds."""

import pytest

from tests.engine.config.hosts import StaticHost
from tests.engine.config.texts import conf, node, read
from tests.support.cases import in_one_test
from unisono._base.ids import MS
from unisono.engine.config import ConfigErrors
from unisono.engine.config.settings import RingSettings
from unisono.engine.totem.totempg import SendQueue, packet_capacity
from unisono.engine.totem.wire import MCAST_HEADER_BYTES

THREE = "".join(node(f"192.0.2.{n}", n) for n in (1, 2, 3))

DEFAULTS = RingSettings(forming_retransmit_ns=50 * MS)


def ring(totem: str = "", nodes: str = "") -> RingSettings:
    return read(conf(totem, nodes)).settings.ring


def milliseconds(settings: RingSettings) -> tuple[float, ...]:
    times = (
        settings.token_timeout_ns,
        settings.token_retransmit_ns,
        settings.hold_ns,
        settings.consensus_ns,
    )
    return tuple(time / MS for time in times)


def test_ring_defaults_match_settings_defaults() -> None:
    assert ring() == DEFAULTS


@pytest.mark.parametrize(("totem", "limit"), [("", 1500), ("netmtu: 1280", 1280)])
@pytest.mark.parametrize(("address", "headers"), [("192.0.2.1", 28), ("2001:db8::1", 48)])
def test_full_packet_fits_netmtu_in_both_families(
    totem: str, limit: int, address: str, headers: int
) -> None:
    host = StaticHost(names=("x",), addresses=(address,))
    settings = read(conf(totem, node(address, 1)), host).settings.ring
    queue = SendQueue(packet_capacity(settings.net_mtu_bytes))
    queue.push(b"g", [bytes(4 * limit)], safe=False)
    packet = queue.next_packet()
    assert packet is not None
    assert limit - 40 < headers + MCAST_HEADER_BYTES + sum(map(len, packet.buffers)) <= limit


@in_one_test(
    ("totem", "nodes", "expected"),
    [
        ("", "", (3000, 714, 561, 3600)),
        ("token: 1000", "", (1000, 238, 180, 1200)),
        ("token: 1000", THREE, (1650, 392, 303, 1980)),  # observed on a Corosync cluster
        ("", THREE, (3650, 869, 685, 4380)),
        ("token: 1000\ntoken_coefficient: 0", THREE, (1000, 238, 180, 1200)),
        ("token: 0", "", (3000, 714, 561, 3600)),
        ("token: 1000\ntoken_retransmits_before_loss_const: 10", "", (1000, 98, 68, 1200)),
        ("token: 1000\ntoken_retransmit: 100", "", (1000, 100, 70, 1200)),
        ("token: 1000\ntoken_retransmit: 100\nhold: 0", "", (1000, 100, 70, 1200)),
        ("token: 1000\nhold: 14\nconsensus: 50", "", (1000, 238, 14, 50)),
        ("token: 126", "", (126, 30, 14, 151)),
        ("token: 1005", "", (1005, 239, 181, 1206)),
        ("token: 29\ntoken_coefficient: 97", THREE, (126, 30, 14, 151)),
        ("token: 20000001", "", (20000001, 4761905, 3809514, 24000002)),  # rounded as a C float
    ],
)
def test_timeouts_are_derived_from_token(totem: str, nodes: str, expected: tuple[int, ...]) -> None:
    assert milliseconds(ring(totem, nodes)) == expected


@in_one_test(
    ("transport", "totem", "expected"),
    [("ust", "", 50), ("ust", "token_retransmit: 40", 40), ("udpu", "", 50), ("knet", "", 50)],
)
def test_token_is_retransmitted_faster_while_forming(
    transport: str, totem: str, expected: int
) -> None:
    settings = read(conf(totem, transport=transport)).settings.ring
    assert settings.forming_retransmit_ns == expected * MS


def test_totem_keys_reach_ring_settings() -> None:
    totem = (
        "token_warning: 0\njoin: 60\nsend_join: 80\nmerge: 250\nfail_recv_const: 9\n"
        "seqno_unchanged_const: 8\nmiss_count_const: 7\nwindow_size: 6\nmax_messages: 5\n"
        "cancel_token_hold_on_retransmit: yes\nnetmtu: 8982"
    )
    assert ring(totem) == RingSettings(
        token_warning_percent=0,
        join_ns=60 * MS,
        forming_retransmit_ns=60 * MS,
        send_join_ns=80 * MS,
        merge_ns=250 * MS,
        fail_recv_const=9,
        seqno_unchanged_const=8,
        miss_count_const=7,
        window_size=6,
        max_messages=5,
        all_unisono_window_size=6,
        all_unisono_max_messages=5,
        cancel_token_hold_on_retransmit=True,
        net_mtu_bytes=8982,
    )


@in_one_test(
    "name",
    [
        "token_retransmits_before_loss_const",
        "join",
        "merge",
        "fail_recv_const",
        "seqno_unchanged_const",
        "miss_count_const",
        "window_size",
        "max_messages",
        "netmtu",
        "consensus",
        "token_retransmit",
    ],
)
def test_zero_selects_default(name: str) -> None:
    assert ring(f"{name}: 0") == DEFAULTS


@in_one_test(
    ("totem", "error"),
    [
        ("token: 29", "f:4: totem.token: found 29 ms; allowed: at least 30 ms"),
        ("token: 125", "f:4: totem.token_retransmit: derived value 29 ms (from a token timeout of"),
        ("token_retransmit: 29", "f:4: totem.token_retransmit: found 29 ms"),
        ("hold: 13", "f:4: totem.hold: found 13 ms; allowed: at least 14 ms"),
        ("join: 29", "f:4: totem.join: found 29 ms"),
        ("merge: 29", "f:4: totem.merge: found 29 ms"),
        ("downcheck: 29", "f:4: totem.downcheck: found 29 ms"),
        ("max_network_delay: 29", "f:4: totem.max_network_delay: found 29 ms"),
        ("consensus: 29", "f:4: totem.consensus: found 29 ms; allowed: at least 30 ms"),
        ("consensus: 49", "f:4: totem.consensus: 49 ms must not be less than join (50 ms)"),
        ("join: 3601", "totem.consensus: 3600 ms must not be less than join (3601 ms)"),
        ("token_warning: 101", "f:4: totem.token_warning: found 101; allowed: 0..100 %"),
        ("token: 1000ms", "f:4: totem.token: found 1000ms; allowed: 30..4294967295 ms"),
        ("token: 4294967296", "f:4: totem.token: found 4294967296"),
        ("token: -1", "f:4: totem.token: found -1"),
        ("token: ١٠٠٠", "f:4: totem.token: found ١٠٠٠"),
        ("token: 1_000", "f:4: totem.token: found 1_000"),
        ("netmtu: 255", "f:4: totem.netmtu: found 255; allowed: 256..65536 bytes"),
    ],
)
def test_out_of_range_value_reports_key_and_bound(totem: str, error: str) -> None:
    with pytest.raises(ConfigErrors) as caught:
        ring(totem)
    assert any(error in line for line in caught.value.errors), caught.value.errors
