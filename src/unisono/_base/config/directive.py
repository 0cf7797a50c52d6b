"""Directives: what there is to know about one key of corosync.conf(5), and short forms to say it.

Interface:   `Directive` and `SectionRow`, of which config.schema consists; `number`, `word` ...
             make them.
"""

from collections.abc import Callable
from enum import Enum
from typing import Any, Final, NamedTuple

from unisono._base.ids import MS, SECOND
from unisono._base.wire.ipc.cmap import ValueType

TIMEOUT_MS_MIN: Final = 30
"""MINIMUM_TIMEOUT: three ticks of a kernel with HZ 100."""
U8: Final = ValueType.UINT8
U16: Final = ValueType.UINT16
U32: Final = ValueType.UINT32
U64: Final = ValueType.UINT64
I32: Final = ValueType.INT32
STRING: Final = ValueType.STRING
U32_MAX: Final = 0xFFFF_FFFF
_RANGES: Final = {
    U8: (0, 0xFF),
    U16: (0, 0xFFFF),
    U32: (0, U32_MAX),
    U64: (0, 0xFFFF_FFFF_FFFF_FFFF),
    I32: (-0x8000_0000, 0x7FFF_FFFF),
}
_INTEGER_DIGITS_MAX: Final = 40
_SCALES: Final = {"ms": MS, "s": SECOND}
_YES: Final = frozenset(("yes", "on"))
_SWITCH: Final = _YES | {"no", "off"}


class Status(Enum):
    """Whether the key does something in this version."""

    EFFECT = "in effect"
    LATER = "accepted, comes later"
    OBSOLETE = "obsolete, ignored"
    OTHERS = "for other programs"


class Directive(NamedTuple):
    """One row. `default` is a number, a word or text; None when there is none or it is derived."""

    name: str
    kind: ValueType
    """Its type, here and in CMAP."""
    default: int | str | None
    meaning: str
    status: Status = Status.EFFECT
    low: int = 0
    high: int = 0
    unit: str = ""
    choices: tuple[str, ...] = ()
    later: str = ""
    """A word that a coming version takes; refused now, with a text that says so."""
    zero_is_default: bool = False
    in_force: bool = False
    """The bounds hold for the value in force, after scaling and derivation, not for the text."""
    any_case: bool = False
    matches: Callable[[str], bool] | None = None
    """Set when `name` stands for many keys (`ringN_addr`)."""
    derived: str = ""
    """How the default comes about when it is not a constant."""
    reload: bool = False
    """It takes effect while the daemon runs."""
    knet_reload: bool = False
    """With transport knet it takes effect by a reload, and by nothing else."""
    common: bool = False
    """Nodes with different values cannot talk to each other."""
    is_secret: bool = False
    """Its value is never shown."""

    @property
    def allowed(self) -> str:
        """What a value may be, in words."""
        if self.kind is STRING:
            return ", ".join(self.choices) or "text"
        if self.low == self.high:
            return str(self.low)
        unit = f" {self.unit}" if self.unit else ""
        return f"{self.low}..{self.high}{unit}"

    @property
    def default_text(self) -> str:
        """The default in words, empty when there is none."""
        return self.derived or ("" if self.default is None else str(self.default))

    def can_change(self, *, is_knet: bool) -> bool:
        """Whether another value takes effect by a reload."""
        return self.reload or (is_knet and self.knet_reload)

    def read(self, text: str) -> int | str | None:
        """The value that `text` stands for, None when it is not allowed."""
        if self.choices:
            word = text.lower() if self.any_case else text
            return word if word in self.choices else None
        if self.kind is STRING:
            return text
        digits = text.lstrip("\v\f\r")  # as strtoll(3); space and tab are gone already
        digits = digits[1:] if digits.startswith(("+", "-")) else digits
        if not (digits.isascii() and digits.isdigit() and len(digits) <= _INTEGER_DIGITS_MAX):
            return None
        number = int(text)
        if number == 0 and self.zero_is_default:
            return 0
        low = 0 if self.in_force else self.low
        return number if low <= number <= self.high else None

    def setting(self, value: int | str | None) -> Any:
        """A value as settings have it: yes and no as bool, times in nanoseconds."""
        if isinstance(value, int):
            return value * _SCALES.get(self.unit, 1)
        return value in _YES if self.choices and _SWITCH.issuperset(self.choices) else value


class SectionRow(NamedTuple):
    """One section: `path` is dotted; `repeated` sections stand for one thing each."""

    path: str
    meaning: str
    keys: dict[str, Directive]
    repeated: bool = False
    closed: bool = False
    """Unknown keys are errors here, as in Corosync; elsewhere they warn."""
    as_text: bool = False
    """CMAP has its numbers as text. Other programs read them, and may know more values than we."""


class KeyValue(NamedTuple):
    """A key of the configuration as CMAP shows it."""

    kind: ValueType
    value: int | str
    reload: bool = True
    """Another value takes effect while the daemon runs."""


# -- short forms for the rows ----------------------------------------------------------------------


def section(path: str, meaning: str, *rows: Directive, **more: bool) -> SectionRow:
    """A section with its keys."""
    return SectionRow(path, meaning, {row.name: row for row in rows}, **more)


def number(
    name: str,
    default: int | None,
    meaning: str,
    status: Status = Status.EFFECT,
    kind: ValueType = U32,
    **more: Any,
) -> Directive:
    """A whole number; its type gives the bounds that are not given."""
    low, high = _RANGES[kind]
    return Directive(name, kind, default, meaning, status, **{"low": low, "high": high} | more)


def count(name: str, default: int, meaning: str) -> Directive:
    """A constant of the ring."""
    return number(name, default, meaning, zero_is_default=True, reload=True)


def timer(
    name: str, default: int | None, meaning: str, status: Status = Status.EFFECT, **more: Any
) -> Directive:
    """A time-out of the ring, in milliseconds."""
    more = {"low": TIMEOUT_MS_MIN, "reload": status is Status.EFFECT} | more
    return number(
        name, default, meaning, status, unit="ms", zero_is_default=True, in_force=True, **more
    )


def word(
    name: str,
    default: str | None,
    choices: str,
    meaning: str,
    status: Status = Status.EFFECT,
    **more: Any,
) -> Directive:
    """One of a few words."""
    return Directive(name, STRING, default, meaning, status, choices=tuple(choices.split()), **more)


def text(
    name: str, meaning: str, status: Status = Status.EFFECT, default: str = "", **more: Any
) -> Directive:
    """Any text."""
    return Directive(name, STRING, default, meaning, status, **more)
