"""The JSON form of plain values."""

import re
from pathlib import Path

import pytest

from tests.store.support.odd_values import ODD_VALUES
from unisono.store.wire.json_values import from_json, to_json
from unisono.store.wire.plain_values import encode_value

PAGE = Path(__file__).resolve().parents[3] / "docs" / "reference" / "export-format.md"


def test_every_value_comes_back_exactly() -> None:
    for value in [*ODD_VALUES, ODD_VALUES]:
        text = to_json(value)
        assert text.isascii()
        assert text.isprintable()
        assert encode_value(from_json(text)) == encode_value(value)


def test_the_manual_shows_every_tag_as_it_is_written() -> None:
    examples = re.findall(r'^\|.*?\| `(\{"\$.*?)` \|', PAGE.read_text(), re.MULTILINE)
    examples = [each.replace("…", "0" * 600) for each in examples]
    assert [to_json(from_json(each)) for each in examples] == examples
    tags = {*re.findall(r'\{"(\$\w+)": ', to_json(ODD_VALUES))} - {"$ref", "$set"}
    assert {each.split('"')[1] for each in examples} == tags


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ('{"$uuid": "7"}', "'7' is not a valid $uuid"),
        ('{"$uuid": 7}', "7 is not a valid $uuid"),
        ('{"$base64": "a b="}', "not a valid $base64"),
        ('{"$decimal": "1,5"}', "not a valid $decimal"),
        ('{"$timedelta": "1h"}', "not a valid $timedelta"),
        ('{"$items": ["ab"]}', "not a valid $items"),
        ('{"$items": [[[], 1]]}', "not a valid $items"),
        ('{"$items": [[1, 1], [1, 2]]}', "not a valid $items"),
        ('{"a": 1, "a": 2}', "the key 'a' is repeated"),
        ("1e999", "too large"),
        pytest.param("[" * 100_000, "nested too deeply", id="deep"),
    ],
)
def test_what_would_change_silently_is_refused(text: str, problem: str) -> None:
    with pytest.raises(ValueError, match=re.escape(problem)):
        from_json(text)
