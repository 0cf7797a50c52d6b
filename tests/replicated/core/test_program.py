"""Who runs another version of a class is told what differs."""

import re
from typing import Any

from tests.support.cases import in_one_test
from unisono.replicated import Dict, Replicated, command
from unisono.replicated._core.plain_values import decode, encode, pack
from unisono.replicated._core.program import describe_program, find_difference

SOURCE = '''
class Stock(Replicated{version}):
    """What there is."""

    LIMIT = 5

    def __init__(self):
        self.items = {{}}

    @command
    def add(self, name, count=1):
        """Add some."""
        self.items[name] = [each for each in range(count)]

    @property
    def total(self):
        return len(self.items)
'''


def describe(source: str = SOURCE, version: str = "") -> bytes:
    names: dict[str, Any] = {"Replicated": Replicated, "command": command, "Dict": Dict}
    exec(source.format(version=version), names)  # noqa: S102  # our own text
    return describe_program(names["Stock"])


@in_one_test(
    ("old", "new", "text"),
    [
        ("Add some.", "Add something.", ""),
        ("return len(self.items)", "return len(self.items)  # all", ""),
        ("count=1", "count=2", r"Stock\.add differs"),
        ("count=1", "number=1", r"Stock\.add differs"),
        ("range(count)", "range(count + 1)", r"Stock\.add differs"),
        ("range(count)]", "range(count) if each]", r"Stock\.add differs"),
        ("len(self.items)", "len(self.items) + 1", r"Stock\.total differs"),
        ("LIMIT = 5", "LIMIT = 6", r"Stock\.LIMIT differs"),
        ("def total", "def sum", r"Stock\.sum differs"),
        ("(Replicated", "(Dict", "Stock has different base classes"),
    ],
)
def test_class_when_changed_then_it_is_another_version_if_it_does_something_else(
    old: str, new: str, text: str
) -> None:
    assert old in SOURCE
    found = find_difference(describe(), describe(SOURCE.replace(old, new)))
    assert re.match(text or "$", found)


def test_class_when_it_has_a_version_then_only_that_counts() -> None:
    changed = SOURCE.replace("count=1", "count=2")
    one, two = describe(version=", version=1"), describe(changed, ", version=1")
    assert find_difference(one, two) == ""
    found = find_difference(one, describe(version=", version=2"))
    assert found.startswith(
        "the other replicas run version 1 of Stock, but this process runs version 2 of Stock: stop"
    )
    found = find_difference(describe(), one)
    assert found.startswith(
        "the other replicas run Stock without a version, but this process runs version 1"
    )


def test_class_when_python_differs_then_parameters_count() -> None:
    def compiled_by(minor: int, source: str) -> bytes:
        python, *rest = decode(describe(source))
        return encode(pack([[python[0], minor], *rest]))

    other_code = SOURCE.replace("len(self.items)", "len(self.items) + 1")
    assert find_difference(compiled_by(11, SOURCE), compiled_by(12, other_code)) == ""
    other_parameters = SOURCE.replace("count=1", "number=1")
    assert find_difference(compiled_by(11, SOURCE), compiled_by(12, other_parameters))


def test_program_when_it_is_none_then_is_refused() -> None:
    assert "not a replicated object" in find_difference(b"", describe())
    python, parts, _ = decode(describe())
    nameless = encode(pack([python, parts, [1]]))
    assert "not a replicated object" in find_difference(describe(), nameless)


def test_program_when_replicas_speak_otherwise_then_is_refused() -> None:
    (number, *python), *rest = decode(describe())
    other = encode(pack([[number - 1, *python], *rest]))
    assert "different version of Unisono" in find_difference(describe(), other)
