"""Run the state class from the how-to on `replicate`."""

import re
from pathlib import Path
from typing import Any

PAGE = Path(__file__).resolve().parents[2] / "docs" / "how-to" / "replicate-your-state.md"


def test_documented_state_can_be_restored_and_merged() -> None:
    state, program, merge, _ = re.findall(r"(?ms)^```python\n(.*?)^```", PAGE.read_text())
    names: dict[str, Any] = {}
    exec(state + merge, names)  # noqa: S102  # trusted input
    compile(program, PAGE, "exec")
    one, two, three = (names["Votes"]() for _ in range(3))
    one.apply(b'["ann", "yes"]')
    two.apply(b'["bob", "no"]')
    three.restore(one.snapshot())
    three.merge(two.snapshot())
    assert three.votes == {"ann": "yes", "bob": "no"}
