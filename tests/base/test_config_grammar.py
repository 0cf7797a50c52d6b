"""Tests for the corosync.conf parser and its syntax errors."""

import pytest

from tests.support.cases import in_one_test
from unisono._base.config.grammar import parse, printable
from unisono._base.limits import CONFIG_BYTES_MAX, CONFIG_ERRORS_MAX


def parse_entries(text: str | bytes) -> list[tuple[str, str, str, int]]:
    parsed = parse(text, "f")
    assert parsed.errors == []
    return [(e.path, e.key, e.value, e.location.line) for e in parsed.entries]


@in_one_test(
    ("text", "expected"),
    [
        ("totem {\n a: 1\n}\n", [("totem", "a", "1", 2)]),
        ("totem {\r\n a: 1\r\n}\r\n", [("totem", "a", "1", 2)]),
        ("totem {\n a: 1\n}", [("totem", "a", "1", 2)]),
        ("totem{\n\ta\t:\t1 \t\n\t}\t", [("totem", "a", "1", 2)]),
        ("totem {\n a {\n b: 1\n }\n c: 2\n}", [("totem", "c", "2", 5), ("totem.a", "b", "1", 3)]),
        ("totem : {\n a: 1\n}", [("totem", "a", "1", 2)]),
        ("# a: {\n\n  # b\ntotem {\n}\nabc: 1", [("", "abc", "1", 6)]),
        ("totem {\n a: 1 # x\n}", [("totem", "a", "1 # x", 2)]),
        ("totem {\n a:\n}", [("totem", "a", "", 2)]),
        ("totem {\n a: b:c : d\n}", [("totem", "a", "b:c : d", 2)]),
        ("totem {\n a: }\n}", [("totem", "a", "}", 2)]),
        ("totem {\n a: x}y\n}", [("totem", "a", "x}y", 2)]),
        (b"totem {\n a: \xe9\n}", [("totem", "a", "\udce9", 2)]),
        ("totem {\n a: é\n}", [("totem", "a", "é", 2)]),
        ("totem {\n a: 1\n a: 2\n}", [("totem", "a", "1", 2), ("totem", "a", "2", 3)]),
        ("totem {\n a: " + "y" * 506 + "\n}", [("totem", "a", "y" * 506, 2)]),
    ],
)
def test_entries_keep_path_and_line_number(
    text: str | bytes, expected: list[tuple[str, str, str, int]]
) -> None:
    assert parse_entries(text) == expected


@in_one_test(
    ("text", "line", "fragment"),
    [
        ("totem {\n a: {\n}", 1, "never closed"),
        ("totem {\n a: b{c\n}\n}", 2, "after `{`: c"),
        ("foo { bar: 1 }", 1, "after `{`"),
        ("{\n}", 1, "missing section name"),
        ("totem {", 1, "never closed"),
        ("totem {\n a {\n}", 1, "never closed"),
        ("}", 1, "no section is open"),
        ("totem {\n} x", 2, "syntax error at } x"),
        ("totem {\n a = 1\n}", 2, "syntax error at a = 1"),
        ("totem {\n : 1\n}", 2, "missing key"),
        ("totem {\n a b: 1\n}", 2, "invalid character"),
        ("totem {\n\xa0a: 1\n}", 2, "invalid character"),
        ("a: 1", 1, "invalid path length 1:"),
        ("totem {\n" + "k" * 249 + ": 1\n}", 2, "invalid path length 255:"),
        ("s" * 255 + " {\n}", 1, "path is too long"),
        ("totem {\n a: " + "y" * 507 + "\n}", 2, "too long: 511 bytes"),
        ("a: " + "y" * 508, 1, "too long: 511 bytes"),
        ("totem {\n a: 1\0\n}", 2, "NUL"),
        ("\0", 1, "NUL"),
        ("abc: \ud800", 1, "surrogate"),
        ("#" * (CONFIG_BYTES_MAX + 1), 1, "file is too large"),
    ],
)
def test_syntax_error_reports_line_and_reason(text: str, line: int, fragment: str) -> None:
    errors = parse(text, "f").errors
    assert any(error.startswith(f"f:{line}: ") and fragment in error for error in errors), errors


def test_all_syntax_errors_are_reported() -> None:
    parsed = parse("totem {\n a = 1\n b: 2\n c\n}\n}\n", "f")
    assert [error.partition(": ")[0] for error in parsed.errors] == ["f:2", "f:4", "f:6"]
    assert [entry.key for entry in parsed.entries] == ["b"]


def test_one_line_section_causes_single_error() -> None:
    assert len(parse("foo { bar: 1 }\ntotem {\n}\n", "f").errors) == 1


def test_error_count_is_limited() -> None:
    assert len(parse("x\n" * 10_000, "f").errors) == CONFIG_ERRORS_MAX


@pytest.mark.parametrize("text", ["totem {", "}", "totem { x", "{\n}", "totem {\n}}"])
def test_malformed_braces_mark_file_unbalanced(text: str) -> None:
    assert parse(text, "f").unbalanced


def test_malformed_entry_leaves_file_balanced() -> None:
    assert not parse("totem {\n a = 1\n}", "f").unbalanced


@pytest.mark.parametrize(
    ("text", "expected"),
    [("a", "a"), ("", '""'), (" a", '" a"'), ("a\nb", "a\\nb"), ("\udce9", "\\udce9")],
)
def test_printable_escapes_and_quotes_text(text: str, expected: str) -> None:
    assert printable(text) == expected
    printable(text).encode("utf-8")


def test_printable_truncates_long_text() -> None:
    assert len(printable("x" * 500)) == 63
