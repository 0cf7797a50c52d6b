"""The building blocks of configuration schemas.

`Directive` describes one key and `SectionSchema` one section. Helpers such as `number` and
`keyword` keep the schema tables compact. `Block` holds the validated values of one section, for the
configuration files of AIS and fencing.
"""

from collections.abc import Callable, Mapping
from enum import Enum
from typing import Any, Final, NamedTuple

from unisono._base.conditions import Code
from unisono._base.config.grammar import Diagnostics, Location, printable
from unisono._base.config.value_type import ValueType
from unisono._base.ids import MS, SECOND

TIMEOUT_MS_MIN: Final = 30
"""Corosync's MINIMUM_TIMEOUT: three clock ticks at HZ=100."""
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
    """The level of support for a directive in this version."""

    SUPPORTED = "supported"
    UNIMPLEMENTED = "accepted, not implemented"
    OBSOLETE = "obsolete, ignored"
    EXTERNAL = "used by other programs"


class Hazard(Enum):
    """A failure that a reload prevents by refusing a file, instead of applying the rest of it."""

    ISOLATION = "a node that starts with this file could not communicate with the running nodes"
    IDENTITY = "the other nodes would expect this node under an ID or address that it does not have"
    NO_PROVIDER = "a node without a quorum provider would be quorate beside the majority"
    TWO_CLUSTERS = "the arbiter would see two clusters, and could give its vote to both"
    NO_DEVICE = "quorum would count on the votes of a device that cannot register"


class Syntax(NamedTuple):
    """A notation of its own for the value of a directive."""

    allowed: str
    parse: Callable[[str], int | str | None]
    """Return the value, or None if the text is invalid."""


class Directive(NamedTuple):
    """The definition of one configuration key.

    `default` is None if the key has no default or if its default is derived from other keys.
    """

    name: str
    kind: ValueType
    """The type of the value, which is also its type in CMAP."""
    default: int | str | None
    description: str
    status: Status = Status.SUPPORTED
    low: int = 0
    high: int = 0
    unit: str = ""
    choices: tuple[str, ...] = ()
    unimplemented_choice: str = ""
    """A value that is planned but not implemented yet. It is rejected with a specific message."""
    if_invalid: str = ""
    """The consequence of an invalid value, if Corosync ignores such values instead of failing.

    A file that works with Corosync must then load here too, with the same effect and a warning.
    """
    zero_is_default: bool = False
    checks_effective_value: bool = False
    """Whether the lower bound applies to the effective value, after scaling and derivation."""
    ignore_case: bool = False
    matches: Callable[[str], bool] | None = None
    """A predicate for key names, if `name` is a pattern such as `ringN_addr`."""
    syntax: Syntax | None = None
    """The notation of a value that is neither a decimal number, a keyword nor free text."""
    derived_default: str = ""
    """A description of the default, if it is not a constant."""
    reload: bool = False
    """Whether the value can be changed without a restart."""
    knet_reload: bool = False
    """Whether the value can be changed with transport knet, and then only by a reload."""
    hazard: Hazard | None = None
    """Why a reload refuses a change that it cannot apply. If None, the change awaits a restart."""
    is_secret: bool = False
    """Whether the value must be kept out of messages, reprs and CMAP."""

    @property
    def allowed(self) -> str:
        """A description of the valid values, for error messages and the reference."""
        if self.syntax:
            return self.syntax.allowed
        if self.kind is STRING:
            return ", ".join(self.choices) or "text"
        if self.low == self.high:
            return str(self.low)
        unit = f" {self.unit}" if self.unit else ""
        return f"{self.low}..{self.high}{unit}"

    @property
    def default_text(self) -> str:
        """A description of the default, or "" if there is none."""
        return self.derived_default or ("" if self.default is None else str(self.default))

    def can_change(self, *, is_knet: bool) -> bool:
        """Return True if a reload can change the value."""
        return self.reload or (is_knet and self.knet_reload)

    def parse(self, text: str) -> int | str | None:
        """Parse `text` and return the value, or None if it is invalid."""
        if self.syntax:
            return self.syntax.parse(text)
        if self.choices:
            word = text.lower() if self.ignore_case else text
            return word if word in self.choices else None
        if self.kind is STRING:
            return text
        digits = text.lstrip("\v\f\r")  # as strtoll(3) does; the parser strips spaces and tabs
        digits = digits[1:] if digits.startswith(("+", "-")) else digits
        if not (digits.isascii() and digits.isdigit() and len(digits) <= _INTEGER_DIGITS_MAX):
            return None
        number = int(text)
        if number == 0 and self.zero_is_default:
            return 0
        low = 0 if self.checks_effective_value else self.low
        return number if low <= number <= self.high else None

    def to_setting(self, value: int | str | None) -> Any:
        """Convert a parsed value for use in settings: switches to bool, durations to ns."""
        if isinstance(value, int):
            return value * _SCALES.get(self.unit, 1)
        return value in _YES if self.choices and _SWITCH.issuperset(self.choices) else value


class SectionSchema(NamedTuple):
    """The definition of one section, identified by its dotted path.

    If `repeated` is true, each occurrence describes a separate object, such as a node.
    """

    path: str
    description: str
    keys: dict[str, Directive]
    repeated: bool = False
    is_strict: bool = False
    """Whether unknown keys are errors, as in Corosync, rather than warnings."""
    stores_strings: bool = False
    """Whether CMAP stores all values as strings.

    Such sections are read by other programs, which may accept values that the schema does not.
    """


class KeyValue(NamedTuple):
    """A configuration value as it is published in CMAP."""

    kind: ValueType
    value: int | str


class Block:
    """A section's values. If a key is repeated, the last value wins."""

    def __init__(
        self,
        path: str,
        rows: Mapping[str, Directive],
        report: Diagnostics,
        location: Location | None = None,
        label: str = "",
    ) -> None:
        self.path, self.rows, self.report = path, rows, report
        self.location, self.label = location, label
        self.given: dict[str, int | str] = {}
        self.all: list[tuple[str, str, Location]] = []
        """All (key, text, location) entries, for keys that may be repeated."""
        self._locations: dict[str, Location] = {}

    def add(
        self, row: Directive, name: str, text: str, location: Location, *, may_repeat: bool
    ) -> str:
        """Record a value. Return why it is invalid, or an empty string."""
        value = row.parse(text)
        if value is None:
            return f"found {printable(text)}; allowed: {row.allowed}"
        if name in self.given and not may_repeat:
            shown = None if row.is_secret else text
            reason = describe_repeat(self._locations[name], location, shown)
            self.report.warning(location, f"{self.path}.{name}", reason, Code.SET_TWICE)
        self.given[name], self._locations[name] = value, location
        self.all.append((name, text, location))
        return ""

    def text(self, name: str) -> str:
        """Return a key's value or default as a string, or "" if it has neither."""
        value = self.given.get(name, self.rows[name].default)
        return "" if value is None else str(value)

    def number(self, name: str) -> int:
        """Return a numeric key's value or default."""
        return int(self.given.get(name, self.rows[name].default or 0))

    def words(self, name: str) -> list[str]:
        """Return the items of a comma-separated value."""
        return [word.strip() for word in self.text(name).split(",") if word.strip()]

    def numbered(self, name: str) -> tuple[str, ...]:
        """Return the values of `name`, `name1`, `name2` and so on, in numeric order."""
        found = [key for key in self.given if key.startswith(name)]
        found.sort(key=lambda key: int(key.removeprefix(name) or -1))
        return tuple(str(self.given[key]) for key in found)

    def error(self, name: str, reason: str) -> None:
        """Report an error for a key, or for the whole section if `name` is empty."""
        location = self._locations.get(name, self.location)
        self.report.error(location, f"{self.path}.{name}" if name else self.path, reason)

    def warning(self, name: str, reason: str) -> None:
        """Report a warning for a key, or for the whole section if `name` is empty."""
        location = self._locations.get(name, self.location)
        self.report.warning(location, f"{self.path}.{name}" if name else self.path, reason)


def describe_repeat(first: Location, last: Location, value: str | None) -> str:
    """Describe a key that is set twice. `value` is the last one, or None if it may be secret."""
    shown = "" if value is None else f" ({printable(value)})"
    return (
        f"set twice, on lines {first.line} and {last.line}; the value on line {last.line}{shown} "
        "wins"
    )


# -- Helpers for schema tables ---------------------------------------------------------------------


def section(path: str, description: str, *rows: Directive, **options: bool) -> SectionSchema:
    """Define a section with the given directives."""
    return SectionSchema(path, description, {row.name: row for row in rows}, **options)


def number(
    name: str,
    default: int | None,
    description: str,
    status: Status = Status.SUPPORTED,
    kind: ValueType = U32,
    **options: Any,
) -> Directive:
    """Define an integer directive. Its bounds default to the range of its type."""
    low, high = _RANGES[kind]
    return Directive(
        name, kind, default, description, status, **{"low": low, "high": high} | options
    )


def count(name: str, default: int, description: str) -> Directive:
    """Define a reloadable Totem constant for which 0 selects the default."""
    return number(name, default, description, zero_is_default=True, reload=True)


def timer(
    name: str,
    default: int | None,
    description: str,
    status: Status = Status.SUPPORTED,
    **options: Any,
) -> Directive:
    """Define a Totem timeout in milliseconds for which 0 selects the default."""
    options = {"low": TIMEOUT_MS_MIN, "reload": status is Status.SUPPORTED} | options
    return number(
        name,
        default,
        description,
        status,
        unit="ms",
        zero_is_default=True,
        checks_effective_value=True,
        **options,
    )


def keyword(
    name: str,
    default: str | None,
    choices: str,
    description: str,
    status: Status = Status.SUPPORTED,
    **options: Any,
) -> Directive:
    """Define a directive whose value is one of the space-separated `choices`."""
    return Directive(
        name, STRING, default, description, status, choices=tuple(choices.split()), **options
    )


def text(
    name: str,
    description: str,
    status: Status = Status.SUPPORTED,
    default: str = "",
    **options: Any,
) -> Directive:
    """Define a directive that accepts any string."""
    return Directive(name, STRING, default, description, status, **options)
