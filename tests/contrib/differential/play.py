"""Play sequences of calls to both products, and shrink a sequence on which they disagree."""

import os
import threading
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from hashlib import sha256
from itertools import count
from random import Random
from typing import Any, Final, NamedTuple, TypeAlias
from unittest.mock import patch

import redis
from redis.exceptions import DataError, ResponseError

from tests.rigs.processes.programs import wait_until
from tests.rigs.processes.redis_server import redis_server
from tests.support import shrinker
from unisono.contrib._common import close_connections
from unisono.testing import Store

Call: TypeAlias = tuple[Any, ...]
"""The name of a subject's method, and its arguments."""

CALLS: Final = 60
LARGE: Final = "<large>"
"""Stands for a value that Unisono stores in chunks."""
TTL_SECONDS: Final = 10_000
"""The unit of all timeouts. It is so long that only `advance` ends them, even on a slow host."""
ADVANCE_SECONDS: Final = 11_000
SHRINK_SECONDS_MAX: Final = 30
_ANSWER_LENGTH_MAX: Final = 100_000


class Product(NamedTuple):
    """Redis or a store, and a prefix that is unused in it."""

    url: str
    advance: Callable[[int], None]
    prefix: str

    @property
    def is_redis(self) -> bool:
        return self.url.startswith("redis:")


class Subject(ExitStack, ABC):
    """The calls of one interface on one product.

    Every call must be valid in every state, because shrinking removes the calls before it. If
    `allowed` names a difference, the subject avoids or hides it.
    """

    def __init__(self, product: Product, allowed: Collection[str]) -> None:
        super().__init__()
        self.product, self.allowed = product, allowed

    @classmethod
    @abstractmethod
    def generate(cls, random: Random) -> Iterator[Call]:
        """Yield calls without end."""

    @abstractmethod
    def observe(self) -> object:
        """Return what is stored. This ends each sequence."""

    def advance(self) -> None:
        self.product.advance(ADVANCE_SECONDS)

    def answer(self, name: str, *arguments: object) -> str:
        """Make a call, and describe its result, including its types and order, or its error."""
        try:
            text = repr(getattr(self, name)(*map(_expand, arguments)))
        except Exception as error:  # noqa: BLE001  # errors are answers too
            invalid = ResponseError, DataError, TypeError, ValueError
            if "Invalid values" in self.allowed and type(error) in invalid:
                return "raises an error for an invalid value"
            return f"raises {type(error).__name__}"
        return text if len(text) < _ANSWER_LENGTH_MAX else sha256(text.encode()).hexdigest()


def _expand(argument: object) -> object:
    return "x" * 600_000 if argument == LARGE else argument


def choose_calls(random: Random, weights: dict[str, int]) -> Iterator[str]:
    """Yield names without end. Each sequence leaves some out, so that the others interact more."""
    names = [name for name, weight in weights.items() if random.random() < weight / (weight + 0.5)]
    while True:
        yield random.choices(names, [weights[name] for name in names])[0]


class Disagreement(NamedTuple):
    """A sequence whose last call gets different answers."""

    calls: Sequence[Call]
    redis: str
    unisono: str

    def __str__(self) -> str:
        calls = "".join(f"    {call!r},\n" for call in self.calls)
        return f"after\n{calls}Redis:   {self.redis}\nUnisono: {self.unisono}"


class Comparison:
    """A Redis and a store. `UNISONO_URL` must name the store."""

    def __init__(self, url: str, client: redis.Redis, store: Store) -> None:
        self._url, self._client, self.store = url, client, store
        self._numbers = count()
        self.successes: Counter[str] = Counter()
        """For each call that was made, how often both products have answered without an error."""

    def play(
        self, kind: type[Subject], calls: Sequence[Call], allowed: Collection[str]
    ) -> Disagreement | None:
        """Play calls to both products, until their answers differ."""
        self._client.flushall()
        prefix = f"{next(self._numbers)}/"
        theirs = Product(self._url, self._advance_redis, prefix)
        ours = Product("unisono://", self.store.advance, prefix)
        calls = [*calls, ("observe",)]
        with kind(theirs, allowed) as reference, kind(ours, allowed) as subject:
            for end, call in enumerate(calls, 1):
                if (expected := reference.answer(*call)) != (actual := subject.answer(*call)):
                    return Disagreement(calls[:end], expected, actual)
                self.successes[call[0]] += not expected.startswith("raises")
        return None

    def search(
        self, kind: type[Subject], seeds: Iterable[int], allowed: Collection[str]
    ) -> Iterator[tuple[int, Disagreement]]:
        """Yield the seeds whose sequences get different answers."""
        for seed in seeds:
            generated = kind.generate(Random(seed))
            if found := self.play(kind, [next(generated) for _ in range(CALLS)], allowed):
                yield seed, found

    def shrink(
        self,
        kind: type[Subject],
        found: Disagreement,
        allowed: Collection[str],
        seconds: float = SHRINK_SECONDS_MAX,
    ) -> Disagreement:
        """Remove calls for as long as the products still disagree."""

        def fails(calls: Sequence[Call]) -> bool:
            nonlocal found
            smaller = self.play(kind, calls, allowed)
            found = smaller or found
            return smaller is not None

        removal = shrinker.Removal(lambda calls: calls, lambda _, kept: [kept])
        shrinker.shrink(found.calls, fails, [removal], seconds)
        return found

    def _advance_redis(self, seconds: int) -> None:
        """Shorten every TTL, since Redis's clock cannot be moved."""
        for key in {*self._client.scan_iter()}:
            if (left := self._client.ttl(key)) >= 0:
                self._client.expire(key, left - seconds)


@contextmanager
def start_comparison() -> Iterator[Comparison]:
    with (
        redis_server() as url,
        redis.Redis.from_url(url) as client,
        Store() as store,
        patch.dict(os.environ, UNISONO_URL=store.url),
    ):
        try:
            yield Comparison(url, client, store)
        finally:
            close_connections()
    wait_until(lambda: all(each.name != "unisono-celery" for each in threading.enumerate()))
