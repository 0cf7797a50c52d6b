"""Tests for the configuration keys that are published in CMAP."""

from dataclasses import dataclass, field
from pathlib import Path

import pytest

from tests.engine.config.texts import conf, errors_of, node, read
from unisono._base.config.directive import I32, STRING, U8, U16, U32, U64, KeyValue, number
from unisono._base.config.grammar import Diagnostics, parse
from unisono._base.ids import SECOND
from unisono.engine.config.changes import compare
from unisono.engine.config.key_map import read_key_map, runtime_directive
from unisono.engine.config.schema import SECTIONS
from unisono.engine.wire.ipc.cmap import KEY_BYTES_MAX

DATA = Path(__file__).parent / "data"
TYPES = {I32: "i32", STRING: "str", U8: "u8", U16: "u16", U32: "u32", U64: "u64"}


def cmap_of(text: str) -> dict[str, KeyValue]:
    return dict(read(text).settings.keys)


def test_cmap_keys_match_corosync() -> None:
    text = (DATA / "keys.conf").read_text().replace("localhost", "192.0.2.1")
    text = text.replace("gid: nogroup", "gid: haclient")
    lines = [f"{name} ({TYPES[key.kind]}) = {key.value}" for name, key in cmap_of(text).items()]
    expected = (DATA / "keys.txt").read_text().replace("localhost", "192.0.2.1")
    assert sorted(lines) == expected.splitlines()[1:]


@dataclass(frozen=True)
class ExampleSettings:
    """Settings for a directive that the test adds to the schema."""

    grace_period_ns: int = field(metadata={"directive": "system.grace_period"})


def test_new_directive_needs_only_schema_row_and_field(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    row = number("grace_period", 20, "How long to wait.", unit="s", low=5, high=50)
    monkeypatch.setitem(SECTIONS["system"].keys, "grace_period", row)
    for text, seconds in (("", 20), ("grace_period: 7", 7)):
        parsed = parse(conf(more=f"system {{\n{text}\n}}"), "f")
        keys = read_key_map(parsed, Diagnostics("f"))
        assert keys.settings(ExampleSettings) == ExampleSettings(seconds * SECOND)
    [error] = errors_of(conf(more="system {\ngrace_period: 4\n}"))
    assert error == "f:13: system.grace_period: found 4; allowed: 5..50 s"


@pytest.mark.parametrize(
    "text",
    [
        conf("key: SECRET"),
        conf(more="topem {\nkey: SECRET\n}"),
        conf(more="key: SECRET"),
        conf(more="quorum {\nkey: SECRET\n}"),
    ],
)
def test_cluster_key_is_not_published_in_cmap(text: str) -> None:
    assert "SECRET" in text
    assert "SECRET" not in repr(cmap_of(text))


def test_overlong_key_name_is_omitted() -> None:
    name = "x" * (KEY_BYTES_MAX - 1 - len("nodelist.node."))
    assert not [key for key in cmap_of(conf("", node("192.0.2.1", 1, f"{name}: 1"))) if name in key]


def test_cmap_shows_effective_values_after_reload() -> None:
    running = read(conf("token: 2000\nthreads: 1\nold: 1")).settings
    again = read(conf("token: 3000\nthreads: 2\nnew: 1")).settings
    keys = compare(running, again).settings.keys
    assert (keys["totem.token"].value, keys["totem.threads"].value) == (3000, 2)
    assert "totem.new" in keys
    assert "totem.old" not in keys


def test_invalid_value_for_external_program_is_kept_with_warning() -> None:
    device = "device {\nmodel: net\nnet {\ntls: strict\nport: any\n}\n}"
    loaded = read(conf(more=f"quorum {{\nprovider: corosync_votequorum\n{device}\n}}"))
    keys = loaded.settings.keys
    for name, value in (("tls", "strict"), ("port", "any")):
        assert keys[f"quorum.device.net.{name}"] == KeyValue(STRING, value)
        assert any(f"quorum.device.net.{name}: found {value}" in line for line in loaded.warnings)
    port = runtime_directive("quorum.device.net.port")
    assert port is not None
    assert port.kind is STRING
