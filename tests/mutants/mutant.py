"""Mutant: one small wrong change to the product, planted for a while and taken out again.

Invariants:  the product's files stay as they are; a mutant whose line is no more says so.
"""

import inspect
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from types import CodeType, FunctionType, ModuleType
from typing import Any


class LineGone(Exception):
    """The line that a mutant makes wrong is not in its method, or more than once."""


@dataclass(frozen=True, slots=True)
class Mutant:
    """In `owner.method` the text `right` becomes `wrong`; `what` says in a line what that means.

    The method may be inherited: it is wrong in the class where it is written. The owner of a
    function is its module. The function stays the same object, as tables may refer to it.
    """

    name: str
    what: str
    owner: type | ModuleType
    method: str
    right: str
    wrong: str
    profile: str = ""
    """In which it is hunted; empty is whatever is drawn."""
    _source: str = field(init=False, repr=False)
    """Read at once: the file may be another by the time that the mutant is planted."""

    def __post_init__(self) -> None:
        function = self._function()
        object.__setattr__(self, "_source", textwrap.dedent(inspect.getsource(function)))

    @property
    def stack(self) -> str:
        """What must stand there for it to matter: hosts that fence, services, a ring ..."""
        stacks = {
            "core": "services",
            "crypto": "secure",
            "_fencing": "fencing",
            "knet": "knet",
            "links": "secure",
            "services": "services",
            "ust": "secure",
        }
        packages = self.module.split(".")[:-1]
        return next((stacks[name] for name in packages if name in stacks), "clear")

    @property
    def module(self) -> str:
        """Where it is wrong."""
        owner = self.owner
        return owner.__name__ if isinstance(owner, ModuleType) else owner.__module__

    @contextmanager
    def planted(self) -> Iterator[None]:
        """The product is wrong inside. Raises LineGone."""
        function = self._function()
        right, function.__code__ = function.__code__, self._wrong_code()
        try:
            yield
        finally:
            function.__code__ = right

    def _function(self) -> FunctionType:
        owners = [self.owner] if isinstance(self.owner, ModuleType) else self.owner.__mro__
        home = next(each for each in owners if self.method in each.__dict__)
        method = home.__dict__[self.method]
        return _plain(method)

    def _wrong_code(self) -> CodeType:
        if self._source.count(self.right) != 1:
            where = f"{self.owner.__name__}.{self.method}"
            raise LineGone(f"{self.name}: not exactly once in {where}:\n{self.right}")
        code = compile(self._source.replace(self.right, self.wrong), f"<{self.name}>", "exec")
        made: dict[str, Any] = {}
        exec(code, self._function().__globals__, made)  # noqa: S102  # the product's own text, changed here
        return _plain(made[self.method]).__code__


def _plain(method: object) -> FunctionType:
    """The function of a method or a property."""
    function = method.fget if isinstance(method, property) else method
    assert isinstance(function, FunctionType), f"{method}: not a plain method"
    return function
