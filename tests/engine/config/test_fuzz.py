"""Fuzz tests: `load` raises only ConfigErrors, and each message is one printable line."""

from hypothesis import example, given
from hypothesis import strategies as st

from tests.engine.config.texts import HOST, RESOLVER
from unisono.engine.config import ConfigErrors, load
from unisono.engine.config.schema import SECTIONS

SECTION_NAMES = sorted({name for path in SECTIONS for name in path.split(".")})
KEY_NAMES = [
    *sorted({key for row in SECTIONS.values() for key in row.keys}),
    "ring0_addr",
    "ring1_addr",
    "ring7_addr",
]
VALUES = [
    "",
    "0",
    "1",
    "2",
    "-1",
    "yes",
    "no",
    "on",
    "udp",
    "udpu",
    "ust",
    "none",
    "aes256",
    "127.0.0.1",
    "::1",
    "a..b",
    "%",
]

lines = st.one_of(
    st.sampled_from(SECTION_NAMES).map("{} {{".format),
    st.just("}"),
    st.builds("{}: {}".format, st.sampled_from(KEY_NAMES), st.sampled_from(VALUES)),
    st.builds("{}: {}".format, st.sampled_from(KEY_NAMES), st.text(max_size=12)),
    st.text(max_size=12),
)


def check(text: str | bytes) -> None:
    lines: list[str] = []
    try:
        lines = load(text, "f", [("d/x", text)], RESOLVER, HOST).warnings
    except ConfigErrors as caught_error:
        lines = caught_error.errors or [""]
    for line in lines:
        assert line
        assert line.isprintable()
        line.encode("utf-8")


@given(st.binary(max_size=400))
def test_random_bytes_raise_only_config_errors(data: bytes) -> None:
    check(data)


@given(st.text(max_size=200))
@example("\ud800")
def test_random_text_raises_only_config_errors(text: str) -> None:
    check(text)


@given(st.lists(lines, max_size=40).map("\n".join))
def test_random_lines_raise_only_config_errors(text: str) -> None:
    check(text)


@given(
    st.sampled_from(["udp", "ust"]),
    st.lists(lines, max_size=10),
    st.lists(lines, max_size=10),
    st.lists(lines, max_size=10),
)
def test_corrupted_file_raises_only_config_errors(
    transport: str, totem: list[str], node: list[str], more: list[str]
) -> None:
    parts = [
        "totem {", "version: 2", f"transport: {transport}", "cluster_name: x", *totem, "}",
        "nodelist {", "node {", "nodeid: 1", "ring0_addr: 127.0.0.1", *node, "}", "}", *more,
    ]  # fmt: skip
    check("\n".join(parts))
