"""The validated values of one section, for the configuration files of AIS and fencing."""

from collections.abc import Mapping

from unisono._base.config.diagnostics import Diagnostics
from unisono._base.config.directive import Directive
from unisono._base.config.grammar import Location, printable


def describe_repeat(first: Location, last: Location, value: str | None) -> str:
    """Describe a key that is set twice. `value` is the last one, or None if it may be secret."""
    shown = "" if value is None else f" ({printable(value)})"
    return (
        f"set twice, on lines {first.line} and {last.line}; the value on line {last.line}{shown} "
        "wins"
    )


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
            self.report.warning(location, f"{self.path}.{name}", reason)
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
