"""Class fingerprints: which changes are compatible, and how the others are reported."""

import re
from enum import Enum
from typing import Any

from tests.support.cases import in_one_test
from unisono import Replicated, command
from unisono.replicated._state.program import describe_program, find_difference

SOURCE = """
class Stock(Replicated, version=1):
    @command
    def add(self, name: str, count=1, unit=Unit.BOX, note=object()):
        self.items[name] = count

    def label(self, default=object()):
        return "pieces"
"""


class Unit(Enum):
    BOX = 1
    CRATE = 2


def describe(source: str = SOURCE) -> bytes:
    names: dict[str, Any] = {"Replicated": Replicated, "command": command, "Unit": Unit}
    exec(source, names)  # noqa: S102  # the source is defined above
    return describe_program(names.popitem()[1])


@in_one_test(
    ("old", "new"),
    [
        ("object()", "object( )"),
        ("name: str", "name: 'str | None'"),
        ("= count", "= int(count)"),
        ("pieces", "items"),
        ("def label(self,", "def describe(self, language,"),
    ],
)
def test_fingerprint_ignores_everything_but_command_signatures(old: str, new: str) -> None:
    for source in (SOURCE, SOURCE.replace(", version=1", "")):
        assert old in source
        assert describe(source) == describe(source.replace(old, new))


def test_fingerprint_is_stable() -> None:
    """It is stored with the object, so it must not change with Python or with Unisono."""
    assert describe() == (
        b"\x94\xa5Stock\x01\xc2\x81\xa3add\x94\x93\xa4name\xc4\x00\xa0\x93\xa5count\xc4\x01\x01\xa0"
        b"\x93\xa4unit\xc4\x00\xa8Unit.BOX\x93\xa4note\xc4\x00\xa6object"
    )


def test_commands_may_be_added_and_removed() -> None:
    extended = describe(SOURCE.replace("def label", "@command\n    def label"))
    assert extended != describe()
    assert find_difference(describe(), extended) == find_difference(extended, describe()) == ""


@in_one_test(
    ("old", "new", "text"),
    [
        ("count=1", "count=2", r"Stock\.add takes \(name, count=2, .* uses \(name, count=1, "),
        ("count=1", "count=1.0", r"Stock\.add .*version=2"),
        ("count=1", "count", r"Stock\.add"),
        ("Unit.BOX", "Unit.CRATE", r"Stock\.add .*unit=<Unit.CRATE>"),
        ("name: str", "title", r"Stock\.add"),
        ("note=object()", "note=object(), packs=1", r"Stock\.add"),
        ("note=object()", "*note", r"Stock\.add .*\*note"),
        ("version=1", "version=2", "uses version 1 of Stock, but this process runs version 2"),
        (", version=1", "", "this process runs Stock without a version"),
        ("class Stock", "class Store", "used for a Stock, not a Store"),
    ],
)
def test_incompatible_change_is_reported(old: str, new: str, text: str) -> None:
    assert re.search(text, find_difference(describe(), describe(SOURCE.replace(old, new))))


def test_malformed_fingerprint_is_reported() -> None:
    bad_default = describe().replace(b"\xc4\x01\x01", b"\xc4\x01\xc1")
    for program in (b"", b"\x91\x01", describe().replace(b"Stock", b"\xfftock"), bad_default):
        assert "not a replicated object" in find_difference(program, describe())
