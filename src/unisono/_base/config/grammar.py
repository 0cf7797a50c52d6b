"""A parser for the syntax of corosync.conf(5), and the collection of a file's errors.

Each line is at most 510 bytes long and has the form `NAME {`, `KEY: VALUE`, `}` or `# comment`.
Lines are classified in the same order as by parse_section in Corosync's exec/coroparse.c. The
parser recovers from errors where it can, so that all of them are reported. `Diagnostics` does the
same for the errors and warnings of later checks.

The parser knows no section or key names, with one exception: a malformed line that sets `key` is
never quoted in an error, because it may contain the cluster key.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple, NoReturn

from unisono._base.conditions import Code, Condition, Message
from unisono._base.errors import ConfigError
from unisono._base.limits import (
    CONFIG_BYTES_MAX,
    CONFIG_ERRORS_MAX,
    CONFIG_LINE_BYTES_MAX,
    CONFIG_PATH_BYTES_MAX,
    CONFIG_PATH_BYTES_MIN,
    CONFIG_WARNINGS_MAX,
)

_BLANK: Final = b" \t"
_NAME_TRAILER: Final = b" \t:{"
"""Characters stripped from the end of a section name or key, so that `totem : {` opens `totem`."""
_KEY_SEPARATORS: Final = b" \t:={"
NAME_BYTES: Final = frozenset(
    b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._/:-"
)
_PRINTABLE_LENGTH_MAX: Final = 60
_SIMILARITY_MIN: Final = 0.8


class Location(NamedTuple):
    """A source location. Lines are numbered from 1; 0 means that the source is not a file."""

    file: str
    line: int

    def __str__(self) -> str:
        return f"{self.file}:{self.line}" if self.line else self.file


class Entry:
    """A `key: value` line. Bytes that are not valid UTF-8 are kept as surrogate escapes."""

    __slots__ = ("key", "path", "location", "value")

    def __init__(self, path: str, key: str, value: str, location: Location) -> None:
        self.path = path
        self.key = key
        self.value = value
        """The raw value. It may be the cluster key (`totem.key`), so it must not appear in a repr.
        """
        self.location = location


class Section(NamedTuple):
    """A section. `path` is dotted (`totem.interface`), or empty for the top level."""

    path: str
    location: Location
    entries: list[Entry]


class ParsedFile:
    """The sections of a file, in the order in which they are opened, and its syntax errors."""

    __slots__ = ("errors", "sections", "unbalanced")

    def __init__(self, top_level: Section) -> None:
        self.sections = [top_level]
        self.errors: list[str] = []
        self.unbalanced = False
        """Whether the braces are malformed, in which case entries may be in the wrong section."""

    @property
    def entries(self) -> Iterator[Entry]:
        """The entries of all sections."""
        return (entry for section in self.sections for entry in section.entries)


def parse(text: str | bytes, file: str) -> ParsedFile:
    """Parse a configuration file. Syntax errors are collected in the result, not raised."""
    parser = _Parser(file)
    try:
        data = text if isinstance(text, bytes) else text.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:
        parser.add_error(1, "file contains a lone surrogate; expected valid UTF-8")
        return parser.parsed
    if len(data) > CONFIG_BYTES_MAX:
        parser.add_error(1, f"file is too large: {len(data)} bytes (maximum {CONFIG_BYTES_MAX})")
        return parser.parsed
    lines = data.split(b"\n")
    if not lines[-1]:
        lines.pop()
    for number, line in enumerate(lines, 1):
        parser.read_line(number, line)
        if len(parser.parsed.errors) >= CONFIG_ERRORS_MAX:
            parser.parsed.unbalanced = True  # the rest of the file was not parsed
            break
    else:
        parser.finish()
    return parser.parsed


class _Parser:
    """A line-by-line parser that tracks the stack of open sections."""

    __slots__ = ("_file", "_open_sections", "parsed")

    def __init__(self, file: str) -> None:
        self._file = file
        self._open_sections = [Section("", Location(file, 1), [])]
        self.parsed = ParsedFile(self._open_sections[0])

    def add_error(self, number: int, reason: str) -> None:
        """Record a syntax error on line `number`."""
        self.parsed.errors.append(f"{self._file}:{number}: {reason}")

    def read_line(self, number: int, line: bytes) -> None:
        """Parse one line, checking for `{`, then `:`, then `}`, as Corosync does."""
        if len(line) > CONFIG_LINE_BYTES_MAX:
            self.add_error(
                number, f"line is too long: {len(line)} bytes (maximum {CONFIG_LINE_BYTES_MAX})"
            )
            return
        if b"\0" in line:
            self.add_error(number, "line contains a NUL byte; expected UTF-8")
            return
        line = line.removesuffix(b"\r").rstrip(_BLANK)
        stripped = line.lstrip(_BLANK)
        if not stripped or stripped.startswith(b"#"):
            if b"\r" in stripped.rstrip():  # an editor shows the rest as lines that are in force
                self.add_error(number, "comment contains a carriage return; end each line with LF")
            return
        if _is_malformed_key_line(stripped):
            self.parsed.unbalanced |= b"{" in line or b"}" in line
            self.add_error(
                number,
                "malformed `key` line (not shown because it may contain a secret); expected "
                "`key: value` without braces",
            )
        elif b"{" in line:
            self._open_section(number, line)
        elif b":" in line:
            self._read_entry(number, line)
        elif stripped == b"}":
            self._close_section(number)
        else:
            self.parsed.unbalanced |= b"}" in line
            self.add_error(
                number,
                f"syntax error at {printable(_decode(stripped))}; expected `section "
                f"{{`, `key: value` or `}}`",
            )

    def finish(self) -> None:
        """Report the sections that are still open at the end of the file."""
        for section in self._open_sections[1:]:
            self.parsed.unbalanced = True
            self.parsed.errors.append(
                f"{section.location}: {printable(section.path)}: section is never closed; add "
                f"`}}` on a line of its own"
            )

    def _open_section(self, number: int, line: bytes) -> None:
        before, _, after = line.partition(b"{")
        name = _trim_name(before)
        after = after.strip(_BLANK)
        if after:
            self.parsed.unbalanced = True
            self.add_error(number, f"unexpected text after `{{`: {printable(_decode(after))}")
            if b"}" in after:  # a one-line section: the next line is outside it
                return
        if not name:
            self.parsed.unbalanced = True
            self.add_error(number, "missing section name before `{`")
        path = self._path(name)
        if len(path.encode("utf-8", "surrogateescape")) >= CONFIG_PATH_BYTES_MAX:
            self.add_error(
                number, f"section path is too long (maximum {CONFIG_PATH_BYTES_MAX - 1} bytes)"
            )
            path = printable(path)
        section = Section(path, Location(self._file, number), [])
        self._open_sections.append(section)
        self.parsed.sections.append(section)

    def _read_entry(self, number: int, line: bytes) -> None:
        before, _, after = line.partition(b":")
        name = _trim_name(before)
        path = self._path(name)
        raw = path.encode("utf-8", "surrogateescape")
        if not name:
            self.add_error(number, "missing key before `:`; expected `key: value`")
        elif not CONFIG_PATH_BYTES_MIN <= len(raw) < CONFIG_PATH_BYTES_MAX:
            self.add_error(
                number,
                f"{printable(path)}: invalid path length {len(raw)}: expected "
                f"{CONFIG_PATH_BYTES_MIN} to {CONFIG_PATH_BYTES_MAX - 1} bytes",
            )
        elif not NAME_BYTES.issuperset(raw):
            self.add_error(
                number,
                f"{printable(path)}: invalid character in name; allowed: A-Z a-z 0-9 . _ / : -",
            )
        else:
            section = self._open_sections[-1]
            value = _decode(after.lstrip(_BLANK))
            location = Location(self._file, number)
            section.entries.append(Entry(section.path, _decode(name), value, location))

    def _close_section(self, number: int) -> None:
        if len(self._open_sections) == 1:
            self.parsed.unbalanced = True
            self.add_error(number, "unexpected `}`: no section is open")
        else:
            self._open_sections.pop()

    def _path(self, name: bytes) -> str:
        outer = self._open_sections[-1].path
        return f"{outer}.{_decode(name)}" if outer else _decode(name)


def _is_malformed_key_line(line: bytes) -> bool:
    """Return True if `line` looks like a malformed `key: SECRET` and so must not be logged."""
    after = line.removeprefix(b"key")
    value = after.lstrip(_KEY_SEPARATORS)
    is_key = after != line and value != after and value != b""
    return is_key and (b"{" in after or not after.lstrip(_BLANK).startswith(b":"))


def _trim_name(before: bytes) -> bytes:
    """Strip blanks and trailing `:` or `{` from a name, always keeping its first non-blank byte."""
    name = before.lstrip(_BLANK)
    return name[:1] + name[1:].rstrip(_NAME_TRAILER)


def _decode(raw: bytes) -> str:
    return raw.decode("utf-8", "surrogateescape")


# -- Errors and warnings ---------------------------------------------------------------------------


class ConfigErrors(ConfigError):
    """The configuration is invalid.

    Attributes:
        errors: One message per error. There is at least one.
        is_temporary: True if all errors may go away without editing the file, because they concern
            an address or host name that is not available yet.
        is_host_unlisted: True if the only error is that this host is not in the nodelist.
    """

    def __init__(
        self, errors: list[str], *, is_temporary: bool = False, is_host_unlisted: bool = False
    ) -> None:
        super().__init__("\n".join(errors))
        self.errors = errors
        self.is_temporary = is_temporary
        self.is_host_unlisted = is_host_unlisted


class Diagnostics:
    """A collector for the errors and warnings about one file, which are reported together.

    Each message is a single line, typically `file:line: section.key: found X; allowed: Y`.
    """

    __slots__ = (
        "_warnings",
        "_omitted_warnings",
        "_temporary_errors",
        "errors",
        "file",
        "is_host_unlisted",
    )

    def __init__(self, file: str) -> None:
        self.file = file
        self.errors: list[str] = []
        self.is_host_unlisted = False
        """Whether one of the errors is that this host is not in the nodelist."""
        self._warnings: list[str] = []
        self._omitted_warnings = 0
        self._temporary_errors = 0
        """The number of errors that may go away without editing the file."""

    @property
    def warnings(self) -> list[str]:
        """The first CONFIG_WARNINGS_MAX warnings, followed by a count of any that were omitted."""
        summary = (
            [f"{self.file}: {self._omitted_warnings} more warnings are not shown"]
            if self._omitted_warnings
            else []
        )
        return self._warnings + summary

    @property
    def is_full(self) -> bool:
        """Whether the warning limit is reached, so that callers can skip expensive formatting."""
        return len(self._warnings) >= CONFIG_WARNINGS_MAX

    def error(
        self, location: Location | None, subject: str, reason: str, *, is_temporary: bool = False
    ) -> None:
        """Record an error.

        Args:
            location: The offending line, or None if the error concerns the whole file.
            subject: The offending `section.key` or section.
            reason: A description of the problem.
            is_temporary: True if the cause is the state of the host, which may still be booting.
        """
        self.errors.append(f"{location or self.file}: {subject}: {reason}")
        self._temporary_errors += is_temporary

    def warning(
        self, location: Location | None, subject: str, reason: str, code: Code = Code.CONFIG_NOTE
    ) -> None:
        """Record a warning about `subject`, at `location` or for the whole file."""
        place = str(location or self.file)
        condition = Condition(code, location=place, subject=subject, problem=reason)
        self.add_warning_line(Message(condition))

    def add_warning_line(self, line: str) -> None:
        """Record a preformatted warning, or only count it if the limit is reached."""
        if self.is_full:
            self._omitted_warnings += 1
        else:
            self._warnings.append(line)

    def raise_errors(self) -> NoReturn:
        """Raise ConfigErrors with the first CONFIG_ERRORS_MAX errors and a count of the rest."""
        omitted = len(self.errors) - CONFIG_ERRORS_MAX
        lines = self.errors[:CONFIG_ERRORS_MAX]
        if omitted > 0:
            lines.append(f"{self.file}: {omitted} more errors are not shown")
        raise ConfigErrors(
            lines,
            is_temporary=self._temporary_errors == len(self.errors) > 0,
            is_host_unlisted=self.is_host_unlisted and len(self.errors) == 1,
        )


def printable(text: str) -> str:
    """Truncate, escape and, if necessary, quote `text` for use in a one-line message."""
    truncated = text if len(text) <= _PRINTABLE_LENGTH_MAX else text[:_PRINTABLE_LENGTH_MAX] + "..."
    escaped = (
        truncated.encode("unicode_escape").decode("ascii")
        if not truncated.isprintable()
        else truncated
    )
    return escaped if escaped and escaped == escaped.strip() else f'"{escaped}"'


def resembles(name: str, known: str) -> bool:
    """Return True if `name` is `known`, or may be a misspelling of it."""
    from difflib import get_close_matches  # imported lazily: valid files never need it

    cutoff = min(_SIMILARITY_MIN, 1 - 1 / len(known))  # one wrong letter always counts
    return bool(get_close_matches(name.lower(), [known], cutoff=cutoff))


def join_truncated(texts: Sequence[str], limit: int) -> str:
    """Join the first `limit` items with commas, and append a count of the rest."""
    omitted = [f"{len(texts) - limit} more"] if len(texts) > limit else []
    return ", ".join([*texts[:limit], *omitted])
