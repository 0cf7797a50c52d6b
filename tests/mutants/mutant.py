"""Mutants: small deliberate bugs that are temporarily patched into the product.

Only code objects in memory are replaced; the source files are never modified.
"""

import inspect
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from types import CodeType, FunctionType, ModuleType
from typing import Any


class SnippetMismatch(Exception):
    """Raised when a mutant's snippet does not occur exactly once in its method."""


@dataclass(frozen=True, slots=True)
class Mutant:
    """A bug that replaces the text `original` with `replacement` in `owner.method`.

    `what` describes the bug in one line. An inherited method is patched in the class that defines
    it, and the owner of a plain function is its module. The function object keeps its identity,
    because dispatch tables may refer to it.
    """

    name: str
    what: str
    owner: type | ModuleType
    method: str
    original: str
    replacement: str
    profile: str = ""
    """The fault profile to search with, or "" to let each seed decide."""
    _source: str = field(init=False, repr=False)
    """The method's source, read eagerly because the file may change before the mutant is applied.
    """

    def __post_init__(self) -> None:
        function = self._function()
        object.__setattr__(self, "_source", textwrap.dedent(inspect.getsource(function)))

    @property
    def stack(self) -> str:
        """The simulator stack that exercises the mutated code."""
        stacks = {
            "unisono._base.crypto": "secure",
            "unisono.engine.core": "services",
            "unisono.engine.net.health.endpoint": "secure",
            "unisono.engine.net.knet": "knet",
            "unisono.engine.net.links": "secure",
            "unisono.engine.net.ust": "secure",
            "unisono.engine.quorum": "services",
            "unisono.engine.services": "services",
            "unisono.fencing": "fencing",
            "unisono.replication.takeover.evidence": "fencing",
        }
        return next((stacks[name] for name in stacks if self.module.startswith(name)), "clear")

    @property
    def module(self) -> str:
        """The name of the mutated module."""
        owner = self.owner
        return owner.__name__ if isinstance(owner, ModuleType) else owner.__module__

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Apply the mutant for the duration of the block. Raises SnippetMismatch if it is stale."""
        function = self._function()
        original, function.__code__ = function.__code__, self._mutated_code()
        try:
            yield
        finally:
            function.__code__ = original

    def _function(self) -> FunctionType:
        owners = [self.owner] if isinstance(self.owner, ModuleType) else self.owner.__mro__
        defining_class = next(
            candidate for candidate in owners if self.method in candidate.__dict__
        )
        method = defining_class.__dict__[self.method]
        return _unwrap(method)

    def _mutated_code(self) -> CodeType:
        if self._source.count(self.original) != 1:
            where = f"{self.owner.__name__}.{self.method}"
            raise SnippetMismatch(
                f"{self.name}: snippet must occur exactly once in {where}:\n{self.original}"
            )
        code = compile(
            self._source.replace(self.original, self.replacement), f"<{self.name}>", "exec"
        )
        namespace: dict[str, Any] = {}
        exec(code, self._function().__globals__, namespace)  # noqa: S102  # The code is the product's own source.
        return _unwrap(namespace[self.method]).__code__


def _unwrap(method: object) -> FunctionType:
    """Return the function behind a method or property."""
    function = method.fget if isinstance(method, property) else method
    assert isinstance(function, FunctionType), f"expected a method or property, got {method!r}"
    return function
