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

METRIC_SAMPLES_MAX: Final = 4_096
"""The maximum number of samples per metric, enough for eight links to each of 384 nodes."""


Labels: TypeAlias = tuple[str, ...]
SUM: Final = "sum"
_UNPRINTABLE: Final = dict.fromkeys((*range(32), *range(127, 160)), "?")


class Kind(Enum):
    """The Prometheus type of a metric."""

    COUNTER = "counter"
    """A value that only increases until the daemon restarts."""
    GAUGE = "gauge"
    HISTOGRAM = "histogram"
    """Its samples are labelled with the upper bound of a bucket, or with `SUM`."""


class Sample(NamedTuple):
    """One value of a metric, with its label values."""

    labels: Labels
    value: float


Converter: TypeAlias = Callable[[object, str], Iterable[Sample]]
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
    converter: Converter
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
    return [metric for metric in measured if metric.samples]


def find(source: str, status: Mapping[str, object]) -> Iterator[tuple[Labels, object]]:
    """Yield the labels and value of every match of the path `source` in a status."""
    for labels, value, _path in _walk(status, source.split("."), (), "status"):
        yield labels, value


# -- converters ------------------------------------------------------------------------------------


def number(value: object, path: str) -> Iterable[Sample]:
    """Export a number unchanged."""
    return (Sample((), _number(value, path)),)


def flag(value: object, path: str) -> Iterable[Sample]:
    """Export a boolean as 1 or 0."""
    if not isinstance(value, bool):
        raise _type_error(path, "true or false", value)
    return (Sample((), float(value)),)


def presence(value: object, path: str) -> Iterable[Sample]:
    """Export 1 for a non-empty string or a non-zero integer, and 0 otherwise."""
    if isinstance(value, bool) or not isinstance(value, str | int):
        raise _type_error(path, "a string or an integer", value)
    return (Sample((), float(bool(value))),)


def length(value: object, path: str) -> Iterable[Sample]:
    """Export the length of a list or an object."""
    if not isinstance(value, list | Mapping):
        raise _type_error(path, "a list or an object", value)
    return (Sample((), float(len(value))),)


def text_label(value: object, path: str) -> Iterable[Sample]:
    """Export a string as the label of a sample with the value 1."""
    return (Sample((_text(value, path),), 1.0),)


def microseconds(value: object, path: str) -> Iterable[Sample]:
    """Convert microseconds to seconds. Zero means "not measured yet" and produces no sample."""
    measured = _number(value, path)
    return (Sample((), measured / 1_000_000),) if measured else ()


def milliseconds(value: object, path: str) -> Iterable[Sample]:
    """Convert milliseconds to seconds."""
    return (Sample((), _number(value, path) / 1_000),)


def percent(value: object, path: str) -> Iterable[Sample]:
    """Convert a percentage to a ratio from 0 to 1."""
    return (Sample((), _number(value, path) / 100),)


def one_of(*states: str) -> Converter:
    """Return a converter that exports one sample per state: 1 for the current one, 0 otherwise."""

    def converter(value: object, path: str) -> Iterable[Sample]:
        current = _text(value, path)
        yield from (Sample((state,), float(state == current)) for state in states)
        if current and current not in states:  # a state added by a newer daemon
            yield Sample((current,), 1.0)

    return converter


# -- path traversal --------------------------------------------------------------------------------


def _samples(family: Family, status: Mapping[str, object]) -> list[Sample]:
    samples: dict[Labels, float] = {}
    for labels, value, path in _walk(status, family.source.split("."), (), "status"):
        for extra_labels, sample_value in family.converter(value, path):
            key = (*labels, *extra_labels)
            if family.kind is Kind.COUNTER and sample_value < 0:
                raise _type_error(path, "a non-negative count", value)
            if key in samples:
                # Prometheus would reject the whole scrape if it contained a duplicate sample.
                raise WireError(f"{path}: duplicate sample for labels {' '.join(key)}")
            if len(samples) >= METRIC_SAMPLES_MAX:
                raise WireError(f"{path}: too many samples (maximum {METRIC_SAMPLES_MAX})")
            samples[key] = sample_value
    if family.zeros and _has_parent(status, family.source):
        for name in family.zeros:
            samples.setdefault((name,), 0.0)
    return [Sample(labels, sample_value) for labels, sample_value in samples.items()]


def _has_parent(status: Mapping[str, object], source: str) -> bool:
    """Return True if the status contains the parent object of the path `source`."""
    return any(True for _ in find(source.rpartition(".")[0], status))


def _walk(
    value: object, steps: Sequence[str], labels: Labels, path: str
) -> Iterator[tuple[Labels, object, str]]:
    if value is None:  # null means that the daemon does not know the value
        return
    if not steps:
        yield labels, value, path
        return
    step, rest = steps[0], steps[1:]
    if not isinstance(value, Mapping):
        raise _type_error(path, "an object", value)
    if step == "*" or step.startswith("{"):
        names = value if step == "*" else step[1:-1].split(",")
        for name in names:
            if name in value:
                label = _text(name, path)
                yield from _walk(value[name], rest, (*labels, label), f"{path}.{label}")
        return
    name, _, key = step.rstrip("]").partition("[")
    if name not in value:
        return
    child_path = f"{path}.{name}"
    if not key:
        yield from _walk(value[name], rest, labels, child_path)
        return
    for label, entry in _entries(value[name], key, child_path):
        yield from _walk(entry, rest, (*labels, label), f"{child_path}[{label}]")


def _entries(value: object, key: str, path: str) -> Iterator[tuple[str, Mapping[str, object]]]:
    """Yield each object of a list together with the value of its `key` as a label."""
    if not isinstance(value, list):
        raise _type_error(path, "a list", value)
    for entry in value:
        if not isinstance(entry, Mapping):
            raise _type_error(path, "a list of objects", value)
        if key in entry:
            name = entry[key]
            yield (str(name) if isinstance(name, int) else _text(name, path)), entry


def _number(value: object, path: str) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise _type_error(path, "a number", value)
    try:
        sample_value = float(value)
    except OverflowError:
        sample_value = math.inf
    if not math.isfinite(sample_value):
        raise WireError(f"{path}: expected a finite number, found {sample_value}")
    return sample_value


def _text(value: object, path: str) -> str:
    """Validate a string, replacing control characters and lone surrogates with `?`."""
    if not isinstance(value, str):
        raise _type_error(path, "a string", value)
    return value.encode("utf-8", "replace").decode().translate(_UNPRINTABLE)


def _type_error(path: str, expected: str, found: object) -> WireError:
    return WireError(f"{path}: expected {expected}, found {type(found).__name__}")
