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

from tests.simulation.fault_generators import GENERATORS
from tests.simulation.workload import CLIENT_VERBS, SIZES, Workload

PROFILE_NODES_MAX: Final = 64
PROFILE_FAULTS_MAX: Final = 200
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
    profiles = []
    for entry in files(__package__).iterdir():
        name, dot, ending = entry.name.partition(".")
        if dot and ending == "toml":
            profiles.append(read_fault_profile(name, entry.read_text(encoding="utf-8")))
    return tuple(sorted(profiles, key=lambda profile: profile.name))


def draw_fault_profile(random: Random, name: str = "", stack: str = "") -> FaultProfile:
    """Return the named profile, or a weighted random choice among those that suit `stack`.

    One random number is consumed either way, so naming a profile does not shift later choices.
    """
    all_profiles = load_fault_profiles()
    profiles = [profile for profile in all_profiles if profile.stack in ("", stack)]
    (drawn,) = random.choices(profiles, [profile.weight for profile in profiles])
    if not name:
        return drawn
    for profile in all_profiles:
        if profile.name == name:
            return profile
    raise FaultProfileError(
        f"unknown profile {name!r}: expected one of {', '.join(k.name for k in all_profiles)}"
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
    profile = FaultProfile(
        name=name,
        summary=top.text("summary"),
        weight=top.integer("weight", 0, WEIGHT_MAX),
        nodes=cluster.pair("nodes", 1, PROFILE_NODES_MAX),
        token_ms=cluster.integers("token_ms", *TOKEN_MS_BOUNDS),
        length_tokens=window.pair("length_tokens", 1, LENGTH_TOKENS_MAX),
        faults=window.pair("faults", 0, PROFILE_FAULTS_MAX),
        generators=generators.weights(GENERATORS),
        workload=_read_workload(top.table("messages"), top.table("clients")),
        stack=top.text("stack", ""),
    )
    for table in (top, cluster, window, generators):
        table.finish()
    return profile


def _read_workload(messages: "_Table", clients: "_Table") -> Workload:
    default = Workload()
    workload = Workload(
        bursts=messages.pair("bursts", 0, 500, default.bursts),
        burst_messages=messages.pair("burst_messages", 1, 5_000, default.burst_messages),
        bytes_max=messages.integer("bytes_max", 0, 50_000_000, default.bytes_max),
        sizes=messages.names("sizes", SIZES, default.sizes),
        safe_shares=messages.fractions("safe_shares", default.safe_shares),
        near_faults=messages.fraction("near_faults", default.near_faults),
        largest_share=messages.fraction("largest_share", default.largest_share),
        actions=clients.pair("actions", 0, 5_000, default.actions),
        stream_shares=clients.fractions("stream_shares", default.stream_shares),
        verbs=clients.table("verbs").weights(CLIENT_VERBS, default.verbs),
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
        self._read_keys: list[str] = []

    def table(self, key: str) -> "_Table":
        empty_table: dict[str, Any] = {}
        value = self._take(
            key, lambda v: v if isinstance(v, dict) else None, "a table", empty_table
        )
        return _Table(self._file, f"{self._path}{key}.", value)

    def text(self, key: str, default: str | None = None) -> str:
        return self._take(
            key, lambda v: v if isinstance(v, str) and v else None, "a non-empty string", default
        )

    def integer(self, key: str, minimum: int, maximum: int, default: int | None = None) -> int:
        allowed = f"an integer from {minimum} to {maximum}"
        return self._take(
            key, lambda v: v if _is_integer(v, minimum, maximum) else None, allowed, default
        )

    def integers(self, key: str, minimum: int, maximum: int) -> tuple[int, ...]:
        def read(value: Any) -> tuple[int, ...] | None:
            if not isinstance(value, list) or not value:
                return None
            return (
                tuple(value) if all(_is_integer(item, minimum, maximum) for item in value) else None
            )

        return self._take(key, read, f"a list of integers from {minimum} to {maximum}")

    def pair(
        self, key: str, minimum: int, maximum: int, default: tuple[int, int] | None = None
    ) -> tuple[int, int]:
        def read(value: Any) -> tuple[int, int] | None:
            if not isinstance(value, list) or len(value) != 2:
                return None
            first, last = value
            if not (_is_integer(first, minimum, maximum) and _is_integer(last, minimum, maximum)):
                return None
            return (first, last) if first <= last else None

        allowed = f"two integers from {minimum} to {maximum}, in ascending order"
        return self._take(key, read, allowed, default)

    def fraction(self, key: str, default: float) -> float:
        allowed = "a number from 0.0 to 1.0"
        return self._take(key, lambda v: v if _is_fraction(v) else None, allowed, default)

    def fractions(self, key: str, default: tuple[float, ...]) -> tuple[float, ...]:
        def read(value: Any) -> tuple[float, ...] | None:
            if not isinstance(value, list) or not value:
                return None
            return tuple(value) if all(map(_is_fraction, value)) else None

        return self._take(key, read, "a list of numbers from 0.0 to 1.0", default)

    def names(
        self, key: str, known: Mapping[str, object], default: tuple[str, ...]
    ) -> tuple[str, ...]:
        def read(value: Any) -> tuple[str, ...] | None:
            if not isinstance(value, list) or not value:
                return None
            return tuple(value) if all(item in known for item in value) else None

        return self._take(key, read, f"a list of {', '.join(known)}", default)

    def weights(
        self, known: Mapping[str, object], default: tuple[tuple[str, int], ...] = ()
    ) -> tuple[tuple[str, int], ...]:
        """Return the table's (name, weight) pairs, or `default` if it is empty."""
        read = tuple(
            (name, self.integer(name, 1, WEIGHT_MAX)) for name in self._values if name in known
        )
        self._read_keys = list(known)
        self.finish()
        return read or default

    def finish(self) -> None:
        """Raise FaultProfileError if the table contains a key that was never read."""
        for key in self._values:
            if key not in self._read_keys:
                allowed = ", ".join(self._read_keys)
                raise FaultProfileError(
                    f"{self._file}.toml: {self._path}{key}: unknown key; expected one of {allowed}"
                )

    def _take(
        self, key: str, read: Callable[[Any], _T | None], allowed: str, default: _T | None = None
    ) -> _T:
        self._read_keys.append(key)
        if key not in self._values and default is not None:
            return default
        value = read(self._values.get(key))
        if value is None:
            actual = self._values.get(key, "no value")
            raise FaultProfileError(
                f"{self._file}.toml: {self._path}{key}: expected {allowed}, got {actual}"
            )
        return value


def _is_integer(value: Any, minimum: int, maximum: int) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and minimum <= value <= maximum


def _is_fraction(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool) and 0 <= value <= 1
