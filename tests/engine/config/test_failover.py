"""The failover timeout: its defaults, its bounds and its reload."""

from tests.engine.config.texts import conf, errors_of, node, read
from tests.support.cases import in_one_test
from unisono._base.ids import MS
from unisono.engine.config.changes import compare, fingerprint
from unisono.engine.config.settings import Settings
from unisono.engine.net.links.link_config import make_link_config

NAME = "cluster_name: test\n"
DEVICE = "quorum {\nprovider: corosync_votequorum\ndevice {\nmodel: net\nvotes: 1\n}\n}"
TWO_NODE = "quorum {\nprovider: corosync_votequorum\ntwo_node: 1\n}"


def nodelist(count: int) -> str:
    return "".join(node(f"192.0.2.{n}", n, f"name: n{n}") for n in range(1, count + 1))


def settings(totem: str = "", transport: str = "ust", count: int = 2, more: str = "") -> Settings:
    return read(conf(NAME + totem, nodelist(count), more, transport)).settings


@in_one_test(
    ("options", "expected_ms"),
    [
        ({}, 0),
        ({"count": 16}, 0),
        ({"transport": "knet"}, 0),
        ({"totem": "failover_timeout: 0"}, 0),
        ({"totem": "failover_timeout: 400"}, 400),
        ({"totem": "failover_timeout: 400", "more": TWO_NODE}, 400),
        ({"totem": "token: 5000\nfailover_timeout: 4000"}, 4000),
        ({"transport": "knet", "totem": "failover_timeout: 200"}, 200),
    ],
)
def test_timeout_reaches_the_transport(options: dict[str, object], expected_ms: int) -> None:
    assert make_link_config(settings(**options)).failover_ns == expected_ms * MS


def test_quorum_device_overrides_an_explicit_timeout() -> None:
    loaded = read(conf(NAME + "failover_timeout: 400", more=DEVICE, transport="ust"))
    assert loaded.settings.failover.timeout_ns == 0
    assert any("failover_timeout: ignored" in warning for warning in loaded.warnings)


def test_quorum_device_that_a_reload_adds_ends_fast_failover() -> None:
    key, quorum = "failover_timeout: 400", "quorum {\nprovider: corosync_votequorum\n}"
    changes = compare(settings(key, more=quorum), settings(key, more=DEVICE))
    assert (changes.settings.quorum.device_model, changes.settings.failover.timeout_ns) == (
        "net",
        0,
    )


def test_reload_adapts_the_intervals_to_the_nodelist() -> None:
    grown = compare(settings(count=5), settings(count=16)).settings
    (link,) = next(iter(make_link_config(grown).links.values()))
    assert (link.ping_interval_ns, link.idle_interval_ns) == (839 * MS, 3_356 * MS)
    assert grown.ring.forming_retransmit_ns == 419 * MS


@in_one_test(
    ("count", "totem", "advice"),
    [
        (5, "failover_timeout: 200", []),
        (16, "failover_timeout: 0", []),
        (16, "failover_timeout: 400", ["set it to at least 1170"]),
        (16, "failover_timeout: 1170", []),
        (16, "failover_timeout: 1000\ntoken: 1000\ntoken_coefficient: 0", []),
    ],
)
def test_large_cluster_is_told_which_timeout_to_use(
    count: int, totem: str, advice: list[str]
) -> None:
    warnings = read(conf(NAME + totem, nodelist(count), transport="ust")).warnings
    assert [warning.rpartition("; ")[2] for warning in warnings] == advice


@in_one_test(
    ("transport", "value", "words"),
    [
        ("ust", 199, "allowed: 0, or at least 200 ms"),
        ("ust", 3001, "exceeds the token timeout of 3000 ms"),
        ("udpu", 400, "transport udpu has no heartbeats"),
    ],
)
def test_unusable_timeout_is_rejected(transport: str, value: int, words: str) -> None:
    (error,) = errors_of(conf(f"{NAME}failover_timeout: {value}", transport=transport))
    assert words in error


def test_reload_changes_the_timeout_and_the_fingerprint() -> None:
    running, reloaded = settings(), settings("failover_timeout: 900")
    changes = compare(running, reloaded)
    assert [each.summary for each in changes.applied] == ["totem.failover_timeout: 0 ms -> 900 ms"]
    assert changes.settings.failover == reloaded.failover
    assert fingerprint(running) != fingerprint(reloaded)
