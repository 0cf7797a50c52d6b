"""The base class of all checkers, and the exception that they raise.

A checker subscribes to a type of record or fact by defining a method named after it:
`on_token_passed` receives every `TokenPassed`.
"""

import re
from typing import Final, get_args

from unisono._base.ids import MS
from unisono.testing.simulator.trace import Fact, Record, Trace

_METHOD_NAMES: Final = {
    kind: "on_" + re.sub(r"(?<!^)([A-Z])", r"_\1", kind.__name__).lower()
    for kind in (*get_args(Record), *get_args(Fact))
}


class Violation(Exception):
    """A violated property. `name` identifies it, and `time` is in virtual nanoseconds."""

    def __init__(self, name: str, time: int, text: str) -> None:
        super().__init__(f"{name}: at {time / MS:.6f} ms: {text}")
        self.name = name
        self.time = time
        self.text = text


class Checker:
    """The base class of checkers. `on_<record>` methods run live, and `conclude` at the end."""

    name = ""
    properties: tuple[tuple[str, str], ...] = ()
    """The identifier and a short description of each property that this checker verifies."""

    def attach(self, trace: Trace) -> None:
        """Subscribe this checker's `on_<record>` methods to `trace`."""
        for kind, method in _METHOD_NAMES.items():
            listener = getattr(self, method, None)
            if listener is not None:
                trace.listen(kind, listener)

    def conclude(self, time: int) -> None:
        """Run the checks that need the complete trace. Raises Violation if one fails."""

    def fail(self, time: int, text: str) -> Violation:
        """Return a `Violation` of this checker's property for the caller to raise."""
        return Violation(self.name, time, text)
