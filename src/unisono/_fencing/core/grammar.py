"""The grammar of fence_virt.conf(5): text in, a tree of sections and values with their places out.

Interface:   `NAME { ... }`, `NAME = "label" { ... }`, `NAME = "value";`, and comments after #.
Corosync:    fence-agents agents/virt/config, config.y and config.l.
Invariants:  names are in lower case; of sections and values with one name the last one counts, and
             a section counts as a whole: nothing is taken from those before it.
Must not:    know a section or a key by name (schema.py does).
"""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from unisono._base.config.diagnostics import ConfigErrors
from unisono._base.config.grammar import Place, shown
from unisono._base.limits import CONFIG_BYTES_MAX
from unisono._fencing.limits import FENCING_SECTIONS_DEEP_MAX

_TOKEN: Final = re.compile(
    r"""(?P<skipped>[ \t\n]+|\#[^\n]*)|(?P<value>"[^"]+")|(?P<mark>[{};=])"""
    r"""|(?P<name>[^ \t\n{};="]+)"""
)


class Value(NamedTuple):
    """One `name = "text";`."""

    name: str
    text: str
    place: Place


class Node(NamedTuple):
    """One section; the file itself is one without a name."""

    name: str
    label: str
    """What stands between `=` and `{`; fence_virtd ignores it."""
    place: Place
    values: list[Value]
    nodes: list["Node"]

    def last(self, name: str) -> "Node | None":
        """The section of this name that counts."""
        return next((each for each in reversed(self.nodes) if each.name == name), None)


class _Token(NamedTuple):
    kind: str
    text: str
    line: int


def parse(text: str, file: str) -> Node:
    """Read a whole file; ConfigErrors at the first fault, since all behind it may be misread."""
    if len(text) > CONFIG_BYTES_MAX:
        raise ConfigErrors([f"{file}: found {len(text)} characters; allowed: {CONFIG_BYTES_MAX}"])
    return _Parser(text, file).read()


class _Parser:
    def __init__(self, text: str, file: str) -> None:
        self._file = file
        self._tokens = self._split(text)
        self._token = next(self._tokens)

    def read(self) -> Node:
        root = Node("", "", self._place(), [], [])
        self._read_items(root, depth=0)
        if not (root.values or root.nodes):
            self._refuse("a section or a value")
        return root

    def _read_items(self, node: Node, depth: int) -> None:
        end = "}" if depth else ""
        while self._token.kind == "name":
            self._read_item(node, depth)
        if self._token.text != end:
            wanted = 'a name or "}"' if depth else "a name"
            self._refuse(
                f"{wanted} ({node.name} opens in line {node.place.line})" if depth else wanted
            )

    def _read_item(self, node: Node, depth: int) -> None:
        place, name = self._place(), self._take().text.lower()
        label = ""
        if self._token.text == "=":
            self._take()
            if self._token.kind != "value":
                self._refuse(f"a text in double quotes as the value of {shown(name)}")
            label = self._take().text[1:-1]
            if self._token.text == ";":
                self._take()
                node.values.append(Value(name, label, place))
                return
            if self._token.text != "{":
                self._refuse(f'";" behind the value of {shown(name)}')
        elif self._token.text != "{":
            self._refuse(f'"=" or "{{" behind {shown(name)}')
        self._take()
        if depth >= FENCING_SECTIONS_DEEP_MAX:
            self._refuse(f"at most {FENCING_SECTIONS_DEEP_MAX} sections within each other")
        inner = Node(name, label, place, [], [])
        self._read_items(inner, depth + 1)
        self._take()
        node.nodes.append(inner)

    def _take(self) -> _Token:
        taken, self._token = self._token, next(self._tokens)
        return taken

    def _place(self) -> Place:
        return Place(self._file, self._token.line)

    def _refuse(self, wanted: str) -> None:
        found = "the end of the file" if self._token.kind == "end" else shown(self._token.text)
        raise ConfigErrors([f"{self._place()}: found {found}; expected {wanted}"])

    def _split(self, text: str) -> Iterator[_Token]:
        line, position = 1, 0
        while position < len(text):
            found = _TOKEN.match(text, position)
            if found is None:  # a quote that nothing closes, or one with nothing in it
                empty = text.startswith('""', position)
                fault = "an empty text" if empty else "a text without its closing quote"
                wanted = "at least one character between two double quotes"
                raise ConfigErrors([f"{Place(self._file, line)}: found {fault}; expected {wanted}"])
            kind = found.lastgroup or ""
            if kind == "name" and "\r" in found.group():
                wanted = "Unix line ends: convert the file with dos2unix"
                raise ConfigErrors(
                    [f"{Place(self._file, line)}: found a carriage return; expected {wanted}"]
                )
            if kind != "skipped":
                yield _Token(kind, found.group(), line)
            line += found.group().count("\n")
            position = found.end()
        while True:
            yield _Token("end", "", line)
