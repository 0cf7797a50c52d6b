"""Extraction of metric samples from a daemon's status, driven by a table of paths.

Unknown keys are ignored and missing keys produce no sample, so the daemon may run a different
version. Any other defect raises a WireError that names the path. This module does no I/O;
`exposition` encodes the samples.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from enum import Enum
from typing import Final, NamedTuple, TypeAlias

from unisono._base.errors import WireError
from unisono._client.limits import METRIC_SAMPLES_MAX

Labels: TypeAlias = tuple[str, ...]
_UNPRINTABLE: Final = dict.fromkeys((*range(32), *range(127, 160)), "?")


class Kind(Enum):
    """The Prometheus type of a metric."""

    COUNTER = "counter"
    """A value that only increases until the daemon restarts."""
    GAUGE = "gauge"


class Sample(NamedTuple):
    """One value of a metric, with its label values."""

    labels: Labels
    value: float


Reading: TypeAlias = Callable[[object, str], Iterable[Sample]]
"""A function that converts a status value and its path to samples, or raises WireError."""


class Family(NamedTuple):
    """The definition of a metric family.

    `source` is a dotted path into the status. Each step is one of `name`, `name[key]` (a list of
    objects, identified by their `key`), `*` (every member) or `{a,b}` (the listed members).
    `labels` has one name for each step that matches several values, plus one if the converter adds
    a label.
    """

    name: str
    kind: Kind
    help: str
    source: str
    labels: Labels
    reading: Reading
    zeros: Labels = ()
    """Label values that are exported as 0, instead of being omitted, when they are absent."""


class Measured(NamedTuple):
    """A metric family and its current samples."""

    family: Family
    samples: list[Sample]


def measure(families: Iterable[Family], status: Mapping[str, object]) -> list[Measured]:
    """Return the families that have samples in `status`, in their given order.

    Raises:
        WireError: If the status is malformed.
    """
    measured = [Measured(family, _samples(family, status)) for family in families]
    return [each for each in measured if each.samples]


def find(source: str, status: Mapping[str, object]) -> Iterator[tuple[Labels, object]]:
    """Yield the labels and value of every match of the path `source` in a status."""
    for labels, value, _place in _walk(status, source.split("."), (), "status"):
        yield labels, value


# -- converters ------------------------------------------------------------------------------------


def number(value: object, place: str) -> Iterable[Sample]:
    """Export a number unchanged."""
    return (Sample((), _number(value, place)),)


def flag(value: object, place: str) -> Iterable[Sample]:
    """Export a boolean as 1 or 0."""
    if not isinstance(value, bool):
        raise _wrong(place, "true or false", value)
    return (Sample((), float(value)),)


def presence(value: object, place: str) -> Iterable[Sample]:
    """Export 1 for a non-empty string or a non-zero integer, and 0 otherwise."""
    if isinstance(value, bool) or not isinstance(value, str | int):
        raise _wrong(place, "a string or an integer", value)
    return (Sample((), float(bool(value))),)


def amount(value: object, place: str) -> Iterable[Sample]:
    """Export the length of a list or an object."""
    if not isinstance(value, list | Mapping):
        raise _wrong(place, "a list or an object", value)
    return (Sample((), float(len(value))),)


def word(value: object, place: str) -> Iterable[Sample]:
    """Export a string as the label of a sample with the value 1."""
    return (Sample((_text(value, place),), 1.0),)


def microseconds(value: object, place: str) -> Iterable[Sample]:
    """Convert microseconds to seconds. Zero means "not measured yet" and produces no sample."""
    measured = _number(value, place)
    return (Sample((), measured / 1_000_000),) if measured else ()


def one_of(*words: str) -> Reading:
    """Return a converter that exports one sample per state: 1 for the current one, 0 otherwise."""

    def reading(value: object, place: str) -> Iterable[Sample]:
        said = _text(value, place)
        yield from (Sample((each,), float(each == said)) for each in words)
        if said not in words:  # a state added by a newer daemon
            yield Sample((said,), 1.0)

    return reading


# -- path traversal --------------------------------------------------------------------------------


def _samples(family: Family, status: Mapping[str, object]) -> list[Sample]:
    samples: dict[Labels, float] = {}
    for labels, value, place in _walk(status, family.source.split("."), (), "status"):
        for own, size in family.reading(value, place):
            key = (*labels, *own)
            if family.kind is Kind.COUNTER and size < 0:
                raise _wrong(place, "a count", value)
            if key in samples:
                # Prometheus would reject the whole scrape if it contained a duplicate sample.
                raise WireError(f"{place}: duplicate sample for labels {' '.join(key)}")
            if len(samples) >= METRIC_SAMPLES_MAX:
                raise WireError(f"{place}: too many samples (maximum {METRIC_SAMPLES_MAX})")
            samples[key] = size
    if family.zeros and _holds(status, family.source):
        for name in family.zeros:
            samples.setdefault((name,), 0.0)
    return [Sample(labels, size) for labels, size in samples.items()]


def _holds(status: Mapping[str, object], source: str) -> bool:
    """Return True if the status contains the parent object of the path `source`."""
    return any(True for _ in find(source.rpartition(".")[0], status))


def _walk(
    value: object, steps: Sequence[str], labels: Labels, place: str
) -> Iterator[tuple[Labels, object, str]]:
    if value is None:  # null means that the daemon does not know the value
        return
    if not steps:
        yield labels, value, place
        return
    step, rest = steps[0], steps[1:]
    if not isinstance(value, Mapping):
        raise _wrong(place, "an object", value)
    if step == "*" or step.startswith("{"):
        names = value if step == "*" else step[1:-1].split(",")
        for name in names:
            if name in value:
                label = _text(name, place)
                yield from _walk(value[name], rest, (*labels, label), f"{place}.{label}")
        return
    name, _, key = step.rstrip("]").partition("[")
    if name not in value:
        return
    below = f"{place}.{name}"
    if not key:
        yield from _walk(value[name], rest, labels, below)
        return
    for label, entry in _entries(value[name], key, below):
        yield from _walk(entry, rest, (*labels, label), f"{below}[{label}]")


def _entries(value: object, key: str, place: str) -> Iterator[tuple[str, Mapping[str, object]]]:
    """Yield each object of a list together with the value of its `key` as a label."""
    if not isinstance(value, list):
        raise _wrong(place, "a list", value)
    for entry in value:
        if not isinstance(entry, Mapping):
            raise _wrong(place, "a list of objects", value)
        if key in entry:
            name = entry[key]
            yield (str(name) if isinstance(name, int) else _text(name, place)), entry


def _number(value: object, place: str) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise _wrong(place, "a number", value)
    try:
        size = float(value)
    except OverflowError:
        size = math.inf
    if not math.isfinite(size):
        raise WireError(f"{place}: expected a finite number, found {size}")
    return size


def _text(value: object, place: str) -> str:
    """Validate a string, replacing control characters and lone surrogates with `?`."""
    if not isinstance(value, str):
        raise _wrong(place, "a text", value)
    return value.encode("utf-8", "replace").decode().translate(_UNPRINTABLE)


def _wrong(place: str, wanted: str, found: object) -> WireError:
    return WireError(f"{place}: expected {wanted}, found {type(found).__name__}")
