"""Parser for the syntax of fence_virt.conf(5).

A file consists of `NAME { ... }`, `NAME = "label" { ... }`, `NAME = "value";` and `#` comments.
Names are converted to lower case. If a name is repeated, the last occurrence wins, and sections are
not merged. The meaning of sections and keys is defined in `schema`.

Corresponds to config.y and config.l in fence-agents' agents/virt/config.
"""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from unisono._base.config.grammar import ConfigErrors, Location, printable
from unisono._base.limits import CONFIG_BYTES_MAX
from unisono.fencing.limits import FENCING_SECTION_DEPTH_MAX

_TOKEN: Final = re.compile(
    r"""(?P<skipped>[ \t\n]+|\#[^\n]*)|(?P<value>"[^"]+")|(?P<mark>[{};=])"""
    r"""|(?P<name>[^ \t\n{};="]+)"""
)


class Value(NamedTuple):
    """A `name = "text";` entry."""

    name: str
    text: str
    location: Location


class Node(NamedTuple):
    """A section of the file. The root node has an empty name."""

    name: str
    label: str
    """The quoted string between `=` and `{`, which fence_virtd ignores."""
    location: Location
    values: list[Value]
    nodes: list["Node"]

    def last(self, name: str) -> "Node | None":
        """Return the last subsection called `name`, or None."""
        return next((child for child in reversed(self.nodes) if child.name == name), None)


class _Token(NamedTuple):
    kind: str
    text: str
    line: int


def parse(text: str, file: str) -> Node:
    """Parse a file into a tree; raise ConfigErrors at the first syntax error."""
    if len(text) > CONFIG_BYTES_MAX:
        raise ConfigErrors(
            [f"{file}: file is too large: {len(text)} characters (maximum {CONFIG_BYTES_MAX})"]
        )
    return _Parser(text, file).read()


class _Parser:
    def __init__(self, text: str, file: str) -> None:
        self._file = file
        self._tokens = self._split(text)
        self._token = next(self._tokens)

    def read(self) -> Node:
        root = Node("", "", self._location(), [], [])
        self._read_items(root, depth=0)
        if not (root.values or root.nodes):
            self._fail("a section or a value")
        return root

    def _read_items(self, node: Node, depth: int) -> None:
        end = "}" if depth else ""
        while self._token.kind == "name":
            self._read_item(node, depth)
        if self._token.text != end:
            expected = 'a name or "}"' if depth else "a name"
            self._fail(
                f"{expected} ({node.name} opens on line {node.location.line})"
                if depth
                else expected
            )

    def _read_item(self, node: Node, depth: int) -> None:
        location, name = self._location(), self._take().text.lower()
        label = ""
        if self._token.text == "=":
            self._take()
            if self._token.kind != "value":
                self._fail(f"a double-quoted string as the value of {printable(name)}")
            label = self._take().text[1:-1]
            if self._token.text == ";":
                self._take()
                node.values.append(Value(name, label, location))
                return
            if self._token.text != "{":
                self._fail(f'";" after the value of {printable(name)}')
        elif self._token.text != "{":
            self._fail(f'"=" or "{{" after {printable(name)}')
        self._take()
        if depth >= FENCING_SECTION_DEPTH_MAX:
            self._fail(f"at most {FENCING_SECTION_DEPTH_MAX} levels of nested sections")
        inner = Node(name, label, location, [], [])
        self._read_items(inner, depth + 1)
        self._take()
        node.nodes.append(inner)

    def _take(self) -> _Token:
        taken, self._token = self._token, next(self._tokens)
        return taken

    def _location(self) -> Location:
        return Location(self._file, self._token.line)

    def _fail(self, expected: str) -> None:
        found = "the end of the file" if self._token.kind == "end" else printable(self._token.text)
        raise ConfigErrors([f"{self._location()}: found {found}; expected {expected}"])

    def _split(self, text: str) -> Iterator[_Token]:
        line, position = 1, 0
        while position < len(text):
            found = _TOKEN.match(text, position)
            if found is None:  # an unterminated or empty string
                empty = text.startswith('""', position)
                fault = "an empty string" if empty else "an unterminated string"
                expected = "at least one character between two double quotes"
                raise ConfigErrors(
                    [f"{Location(self._file, line)}: found {fault}; expected {expected}"]
                )
            kind = found.lastgroup or ""
            if kind == "name" and "\r" in found.group():
                expected = "Unix line endings: convert the file with dos2unix"
                raise ConfigErrors(
                    [f"{Location(self._file, line)}: found a carriage return; expected {expected}"]
                )
            if kind != "skipped":
                yield _Token(kind, found.group(), line)
            line += found.group().count("\n")
            position = found.end()
        while True:
            yield _Token("end", "", line)
