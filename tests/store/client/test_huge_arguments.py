"""No argument makes a call print or hash a tuple that contains one object exponentially often."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from inspect import Parameter, signature
from typing import Any, NamedTuple

from unisono import blocking, testing
from unisono._base.text import show_value

WAITING = {"consume", "reserve", "take", "close"}


class Pair(NamedTuple):
    first: Any


@dataclass
class Record:
    first: Any


class Walked(BaseException):
    """Not an Exception, so that no handler hides it."""


class Leaf:
    def __init__(self) -> None:
        self.visits = 0

    def __hash__(self) -> int:
        self.visits += 1
        if self.visits > 1_000:
            raise Walked
        return 0

    def __repr__(self) -> str:
        return str(hash(self))


def create_huge() -> Any:
    """Return enough to notice a walk. With more levels, that would never end."""
    return (((Leaf(),) * 20,) * 20,) * 20


def list_walking_parameters(function: Callable[..., Any]) -> list[str]:
    named = Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY
    parameters = [each for each in signature(function).parameters.values() if each.kind in named]
    required = {each.name: "a" for each in parameters if each.default is Parameter.empty}
    found = []
    for each in parameters:
        try:
            with suppress(blocking.UnisonoError, TypeError, ValueError, AttributeError):
                with blocking.timeout(0.05):
                    function(**required | {each.name: create_huge()})
        except Walked:
            found.append(f"{function.__qualname__}({each.name})")
    return found


def test_no_call_walks_a_huge_argument() -> None:
    with testing.Store() as store, store.connect_blocking(timeout=60) as client:
        kinds = blocking.Dict, blocking.Set, blocking.Counter, blocking.Queue
        owners = [client, client.lock("a"), *(client.open(x.__name__, x) for x in kinds)]
        members = [getattr(x, name) for x in owners for name in dir(x) if not name.startswith("_")]
        functions = [x for x in members if callable(x) and x.__name__ not in WAITING]
        functions += blocking.timeout, blocking.connect
        assert len(functions) > 50
        assert [name for each in functions for name in list_walking_parameters(each)] == []


def test_records_and_big_integers_are_shown_briefly() -> None:
    for value in create_huge(), Pair(create_huge()), Record(create_huge()), 10**5_000, "x" * 10**6:
        assert len(show_value(value)) < 400
