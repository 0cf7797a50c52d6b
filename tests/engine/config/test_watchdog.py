"""Tests for the resources section: the watchdog device and resource limits."""

import pytest

from tests.engine.config.texts import conf, errors_of, read
from tests.support.cases import in_one_test
from unisono._base.ids import SECOND
from unisono.engine.config.settings import WatchdogSettings

MEMORY = """
max: 95
recovery: watchdog
poll_period: 1000
"""


def section(text: str) -> str:
    return conf(more=f"resources {{\n{text}\n}}")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", WatchdogSettings()),
        ("watchdog_device: off", WatchdogSettings()),
        (
            "watchdog_device: /dev/watchdog\nwatchdog_timeout: 20",
            WatchdogSettings(device="/dev/watchdog", timeout_ns=20 * SECOND),
        ),
        ("system {\nload_15min {\nmax: 12.5\n}\n}", WatchdogSettings(load_max=12.5)),
        (
            "watchdog_device: /w\nsystem {\nmemory_used {" + MEMORY + "}\n}",
            WatchdogSettings(
                device="/w",
                memory_max_percent=95,
                memory_recovery="watchdog",
                memory_period_ns=SECOND,
            ),
        ),
    ],
)
def test_resources_reach_watchdog_settings(text: str, expected: WatchdogSettings) -> None:
    loaded = read(section(text))
    assert loaded.settings.watchdog == expected
    assert not [line for line in loaded.warnings if "resources" in line]


@in_one_test(
    ("text", "error"),
    [
        ("watchdog_device: watchdog", "found watchdog; allowed: off or an absolute path"),
        ("system {\nmemory_used {\nmax: 101\n}\n}", "found 101; allowed: a number above 0, up to"),
        ("system {\nload_15min {\nmax: nan\n}\n}", "found nan; allowed: a number above 0, up to"),
        ("system {\nload_15min {\nmax: much\n}\n}", "found much; allowed: a number above 0, up"),
        (
            "system {\nload_15min {\nrecovery: shutdown\n}\n}",
            (
                "found shutdown (not implemented in this version); allowed: none, watchdog, "
                "quit, reboot"
            ),
        ),
    ],
)
def test_invalid_resource_value_is_rejected(text: str, error: str) -> None:
    assert error in str(errors_of(section(text)))


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("recovery: watchdog", "max is not set"),
        ("max: 5\nrecovery: reboot", "watchdog_device is not set"),
    ],
)
def test_ineffective_recovery_warns(text: str, reason: str) -> None:
    warnings = read(section(f"system {{\nload_15min {{\n{text}\n}}\n}}")).warnings
    assert any("load_15min.recovery" in line and reason in line for line in warnings)
