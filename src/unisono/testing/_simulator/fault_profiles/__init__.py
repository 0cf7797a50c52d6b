"""Fault profiles, which combine a set of faults with a workload.

Each profile is a TOML file in this package, similar to FoundationDB's `tests/fast/*.toml`. Files
are validated strictly: an unknown key or an invalid value raises an error that names the file, the
key and the allowed values.
"""

import tomllib
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cache
from importlib.resources import files
from random import Random
from typing import Any, Final, TypeVar

from unisono.testing._simulator.fault_generators import GENERATORS
from unisono.testing._simulator.workload import CLIENT_VERBS, SIZES, Workload

NODES_DRAWN_MAX: Final = 64
FAULTS_DRAWN_MAX: Final = 200
LENGTH_TOKENS_MAX: Final = 3_000
TOKEN_MS_BOUNDS: Final = (100, 10_000)
WEIGHT_MAX: Final = 1_000

_T = TypeVar("_T")


class FaultProfileError(ValueError):
    """Raised for an invalid or unknown fault profile."""


@dataclass(frozen=True, slots=True)
class FaultProfile:
    """A parsed fault profile. Pairs of numbers are inclusive ranges from which a seed samples."""

    name: str
    summary: str
    weight: int
    """The relative probability of selecting this profile. 0 means only on request."""
    nodes: tuple[int, int]
    token_ms: tuple[int, ...]
    """The token timeouts from which one is chosen."""
    length_tokens: tuple[int, int]
    """The length of the fault phase, in token timeouts."""
    faults: tuple[int, int]
    generators: tuple[tuple[str, int], ...]
    """The names of fault generators in `GENERATORS`, with their relative weights."""
    workload: Workload
    stack: str = ""
    """The protocol stack that this profile requires, or "" for any."""


@cache
def load_fault_profiles() -> tuple[FaultProfile, ...]:
    """Return all fault profiles, sorted by name. Raises FaultProfileError if one is invalid."""
    kinds = []
    for entry in files(__package__).iterdir():
        name, dot, ending = entry.name.partition(".")
        if dot and ending == "toml":
            kinds.append(read_fault_profile(name, entry.read_text(encoding="utf-8")))
    return tuple(sorted(kinds, key=lambda kind: kind.name))


def draw_fault_profile(random: Random, name: str = "", stack: str = "") -> FaultProfile:
    """Return the named profile, or a weighted random choice among those that suit `stack`.

    One random number is consumed either way, so naming a profile does not shift later choices.
    """
    everything = load_fault_profiles()
    kinds = [kind for kind in everything if kind.stack in ("", stack)]
    (drawn,) = random.choices(kinds, [kind.weight for kind in kinds])
    if not name:
        return drawn
    for kind in everything:
        if kind.name == name:
            return kind
    raise FaultProfileError(
        f"unknown profile {name!r}: expected one of {', '.join(k.name for k in everything)}"
    )


def read_fault_profile(name: str, text: str) -> FaultProfile:
    """Parse the contents of `name`.toml. Raises FaultProfileError if they are invalid."""
    try:
        document = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise FaultProfileError(f"{name}.toml: {error}") from error
    top = _Table(name, "", document)
    cluster, window = top.table("cluster"), top.table("window")
    generators = top.table("generators")
    kind = FaultProfile(
        name=name,
        summary=top.text("summary"),
        weight=top.whole("weight", 0, WEIGHT_MAX),
        nodes=cluster.pair("nodes", 1, NODES_DRAWN_MAX),
        token_ms=cluster.wholes("token_ms", *TOKEN_MS_BOUNDS),
        length_tokens=window.pair("length_tokens", 1, LENGTH_TOKENS_MAX),
        faults=window.pair("faults", 0, FAULTS_DRAWN_MAX),
        generators=generators.weights(GENERATORS),
        workload=_read_workload(top.table("messages"), top.table("clients")),
        stack=top.text("stack", ""),
    )
    for table in (top, cluster, window, generators):
        table.finish()
    return kind


def _read_workload(messages: "_Table", clients: "_Table") -> Workload:
    usual = Workload()
    workload = Workload(
        bursts=messages.pair("bursts", 0, 500, usual.bursts),
        burst_messages=messages.pair("burst_messages", 1, 5_000, usual.burst_messages),
        bytes_max=messages.whole("bytes_max", 0, 50_000_000, usual.bytes_max),
        sizes=messages.names("sizes", SIZES, usual.sizes),
        safe_shares=messages.shares("safe_shares", usual.safe_shares),
        near_faults=messages.share("near_faults", usual.near_faults),
        largest_share=messages.share("largest_share", usual.largest_share),
        actions=clients.pair("actions", 0, 5_000, usual.actions),
        stream_shares=clients.shares("stream_shares", usual.stream_shares),
        verbs=clients.table("verbs").weights(CLIENT_VERBS, usual.verbs),
    )
    for table in (messages, clients):
        table.finish()
    return workload


class _Table:
    """A validating reader for a TOML table, which rejects keys that are never read."""

    def __init__(self, file: str, path: str, values: Mapping[str, Any]) -> None:
        self._file = file
        self._path = path
        self._values = dict(values)
        self._asked: list[str] = []

    def table(self, key: str) -> "_Table":
        nothing: dict[str, Any] = {}
        value = self._take(key, lambda v: v if isinstance(v, dict) else None, "a table", nothing)
        return _Table(self._file, f"{self._path}{key}.", value)

    def text(self, key: str, usual: str | None = None) -> str:
        return self._take(
            key, lambda v: v if isinstance(v, str) and v else None, "a non-empty string", usual
        )

    def whole(self, key: str, least: int, most: int, usual: int | None = None) -> int:
        allowed = f"an integer from {least} to {most}"
        return self._take(key, lambda v: v if _is_whole(v, least, most) else None, allowed, usual)

    def wholes(self, key: str, least: int, most: int) -> tuple[int, ...]:
        def read(value: Any) -> tuple[int, ...] | None:
            if not isinstance(value, list) or not value:
                return None
            return tuple(value) if all(_is_whole(each, least, most) for each in value) else None

        return self._take(key, read, f"a list of integers from {least} to {most}")

    def pair(
        self, key: str, least: int, most: int, usual: tuple[int, int] | None = None
    ) -> tuple[int, int]:
        def read(value: Any) -> tuple[int, int] | None:
            if not isinstance(value, list) or len(value) != 2:
                return None
            first, last = value
            if not (_is_whole(first, least, most) and _is_whole(last, least, most)):
                return None
            return (first, last) if first <= last else None

        allowed = f"two integers from {least} to {most}, in ascending order"
        return self._take(key, read, allowed, usual)

    def share(self, key: str, usual: float) -> float:
        allowed = "a number from 0.0 to 1.0"
        return self._take(key, lambda v: v if _is_share(v) else None, allowed, usual)

    def shares(self, key: str, usual: tuple[float, ...]) -> tuple[float, ...]:
        def read(value: Any) -> tuple[float, ...] | None:
            if not isinstance(value, list) or not value:
                return None
            return tuple(value) if all(map(_is_share, value)) else None

        return self._take(key, read, "a list of numbers from 0.0 to 1.0", usual)

    def names(
        self, key: str, known: Mapping[str, object], usual: tuple[str, ...]
    ) -> tuple[str, ...]:
        def read(value: Any) -> tuple[str, ...] | None:
            if not isinstance(value, list) or not value:
                return None
            return tuple(value) if all(each in known for each in value) else None

        return self._take(key, read, f"a list of {', '.join(known)}", usual)

    def weights(
        self, known: Mapping[str, object], usual: tuple[tuple[str, int], ...] = ()
    ) -> tuple[tuple[str, int], ...]:
        """Return the table's (name, weight) pairs, or `default` if it is empty."""
        read = tuple(
            (name, self.whole(name, 1, WEIGHT_MAX)) for name in self._values if name in known
        )
        self._asked = list(known)
        self.finish()
        return read or usual

    def finish(self) -> None:
        """Raise FaultProfileError if the table contains a key that was never read."""
        for key in self._values:
            if key not in self._asked:
                allowed = ", ".join(self._asked)
                raise FaultProfileError(
                    f"{self._file}.toml: {self._path}{key}: unknown key; expected one of {allowed}"
                )

    def _take(
        self, key: str, read: Callable[[Any], _T | None], allowed: str, usual: _T | None = None
    ) -> _T:
        self._asked.append(key)
        if key not in self._values and usual is not None:
            return usual
        value = read(self._values.get(key))
        if value is None:
            given = self._values.get(key, "no value")
            raise FaultProfileError(
                f"{self._file}.toml: {self._path}{key}: expected {allowed}, got {given}"
            )
        return value


def _is_whole(value: Any, least: int, most: int) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and least <= value <= most


def _is_share(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool) and 0 <= value <= 1
