"""Write the signatures and docstrings of the public API into docs/reference/python*.md.

Usage: python -m tools.generate_python_reference [--check]

Each part of a page that begins with `<!-- begin python NAME... -->` describes those names. Write
`NAME()` for a class or a fixture that users never call, so that its arguments are left out. The
signatures are those that `record_api` reads from the source text.
"""

import ast
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from inspect import cleandoc
from itertools import pairwise
from pathlib import Path

from tools import docstrings
from tools.pages import REFERENCE, fill_parts, finish, list_anchors, list_headings, list_parts
from tools.record_api import (
    Definition,
    Function,
    Recorder,
    find,
    flatten,
    is_public,
    lineage,
    name_of,
    statements,
)

KIND = "python"
LINE_CHARS_MAX = 88
PROTOCOLS = {
    "__aenter__": "`async with`",
    "__enter__": "`with`",
    "__aiter__": "`async for`",
    "__iter__": "`for`",
    "__await__": "`await`",
}
"""The statement that each special method allows."""
HIDDEN_DECORATORS = re.compile(r"@(overload|\S*property|\w*contextmanager) ")


@dataclass
class Attribute:
    """A field, a constant or an instance attribute of a class."""

    name: str
    declaration: str
    """Its type and its default, as far as the source states them."""
    docstring: str


@dataclass
class Topic:
    """A name that has a heading of its own."""

    path: str
    """The name under which it is public, with its module and any class."""
    title: str
    signature: str
    docstring: str
    module: str
    """The module that defines it, in which the names in its text are looked up."""
    is_called: bool = True
    """Whether users call it."""
    owner: "Topic | None" = None
    """The class of a method or a property."""
    definition: Definition | None = None
    attributes: list[Attribute] = field(default_factory=list)
    protocols: list[str] = field(default_factory=list)


# -- Reading the source ----------------------------------------------------------------------------


def read_docstring(body: list[ast.stmt], node: ast.stmt) -> str:
    """Return the docstring of a statement in `body`. That of an assignment follows it."""
    if isinstance(node, Function | ast.ClassDef):
        return ast.get_docstring(node) or ""
    for statement, following in pairwise(body):
        match following:
            case ast.Expr(ast.Constant(str(text))) if statement is node:
                return cleandoc(text)
    return ""


def first_docstring(body: list[ast.stmt], nodes: list[ast.stmt]) -> str:
    """Return the docstring of a name. An overloaded function has it in just one definition."""
    return next(filter(None, (read_docstring(body, node) for node in nodes)), "")


def split_parameters(text: str) -> tuple[list[str], str]:
    """Return the parameters at the start of `text`, and what follows their closing parenthesis."""
    parameters = []
    depth = 0
    start = 0
    for token in re.finditer(r"'[^']*'|[][(){},]", text):
        if token[0] in "([{":
            depth += 1
        elif depth and token[0] in ")]}":
            depth -= 1
        elif not depth and token[0] in ",)":
            parameters.append(text[start : token.start()].strip())
            start = token.end()
            if token[0] == ")":
                break
    return [*filter(None, parameters)], text[start:]


def format_call(line: str) -> str:
    """Lay out a function from the record as Ruff would, without `self` and needless decorators."""
    line = HIDDEN_DECORATORS.sub("", line)
    line = re.sub(r"\b(\w+(?:\[\w+\])?) \| \1(?!\w)", r"\1", line)  # a class of either API
    decorators, head, rest = re.split(r"((?:async def|def|class) \w+\()", line, maxsplit=1)
    parameters, tail = split_parameters(rest)
    parameters = [
        re.sub(r"^(\w+: [^=]+)=", r"\1 = ", each)
        for each in parameters
        if each.partition(":")[0] not in ("self", "cls")
    ]
    head = decorators.replace(" ", "\n") + head
    joined = ", ".join(parameters)
    if len(f"{head}{joined}){tail}".splitlines()[-1]) <= LINE_CHARS_MAX or not parameters:
        return f"{head}{joined}){tail}"
    if len(f"    {joined}") <= LINE_CHARS_MAX:
        return f"{head}\n    {joined}\n){tail}"
    return "\n".join([head, *(f"    {each}," for each in parameters), f"){tail}"])


class Reader:
    """Finds the topics of a name in the source."""

    def __init__(self) -> None:
        self._recorder = Recorder()

    def read(self, entry: str) -> list[Topic]:
        """Return the topic of an entry in a page's marker, followed by those of any methods."""
        path = entry.removesuffix("()")
        module, _, name = path.rpartition(".")
        definition = find(module, name)
        if definition is None:
            sys.exit(f"the reference lists {path}, which the source does not define")
        nodes = [*definition.nodes]
        docstring = first_docstring(statements(definition.module), nodes)
        topic = Topic(path, name, "", docstring, definition.module, definition=definition)
        topic.is_called = entry == path
        if isinstance(nodes[0], ast.ClassDef):
            return [topic, *self._read_class(topic, definition)]
        if isinstance(nodes[0], Function) and topic.is_called:
            topic.signature = self._format_function(definition.module, nodes)
        return [topic]

    def _format_function(self, module: str, nodes: list[ast.stmt]) -> str:
        lines = [*self._recorder.lines(module, nodes)]
        if getter := re.fullmatch(r"@\S*property def (\w+)\(self\) -> (.*)", lines[0]):
            return f"{getter[1]}: {getter[2]}"
        return "\n".join(map(format_call, lines))

    def _read_class(self, topic: Topic, definition: Definition) -> list[Topic]:
        """Complete the topic of a class, and return those of its methods and properties."""
        if ".contrib." in topic.path:  # its methods are those that the host project documents
            return []
        bases = ", ".join(dict.fromkeys(self._recorder.bases(definition)))
        topic.signature = f"class {topic.title}({bases})".removesuffix("()")
        methods = []
        for name, (module, body) in self._list_members(definition).items():
            nodes = [node for node in body if name_of(node) == name]
            docstring = first_docstring(body, nodes)
            if name == "__init__":
                topic.attributes += self._read_instance_attributes(module, nodes[-1])
                if topic.is_called:
                    call = self._format_function(module, nodes).removesuffix(" -> None")
                    topic.signature += f"\n\n{call.replace('def __init__', topic.title)}"
                    topic.docstring += f"\n\n{docstring}"
            elif name in PROTOCOLS:
                topic.protocols.append(PROTOCOLS[name])
            elif name.startswith("__"):
                continue
            elif not isinstance(nodes[0], Function):
                line = next(self._recorder.lines(module, nodes))
                topic.attributes.append(Attribute(name, line, docstring))
            else:
                signature = self._format_function(module, nodes)
                title = f"{topic.title}.{name}"
                path = f"{topic.path}.{name}"
                methods.append(Topic(path, title, signature, docstring, module, owner=topic))
        return methods

    def _list_members(self, definition: Definition) -> dict[str, tuple[str, list[ast.stmt]]]:
        """Return the module and the class body of each member that no public base describes."""
        members: dict[str, tuple[str, list[ast.stmt]]] = {}
        for position, (module, cls) in enumerate(lineage(definition)):
            if position and find(module, cls.name) in self._recorder.names:
                break
            body = [*flatten(cls.body)]
            for name in filter(is_public, map(name_of, body)):
                members.setdefault(name, (module, body))
        return members

    def _read_instance_attributes(self, module: str, init: ast.stmt) -> Iterator[Attribute]:
        """Yield the attributes that have a docstring in `__init__`."""
        assert isinstance(init, Function)
        for node in init.body:
            match node:
                case ast.Assign([ast.Attribute(ast.Name("self"), name)]):
                    declaration = name
                case ast.AnnAssign(ast.Attribute(ast.Name("self"), name), annotation):
                    declaration = f"{name}: {self._recorder.annotation(module, annotation)}"
                case _:
                    continue
            if is_public(name) and (docstring := read_docstring(init.body, node)):
                yield Attribute(name, declaration, docstring)


# -- Writing the pages -----------------------------------------------------------------------------


class Reference:
    """All pages, so that each can link to the names on the others."""

    def __init__(self) -> None:
        reader = Reader()
        self._pages = sorted(REFERENCE.glob("python*.md"))
        self._topics = {
            entry: reader.read(entry)
            for page in self._pages
            for entries in list_parts(page, KIND)
            for entry in entries.split()
        }
        self._by_path = {each.path: each for topics in self._topics.values() for each in topics}
        self._by_definition = {x.definition: x for x in reversed(self._by_path.values())}
        self._places: dict[str, tuple[Path, str]] = {}
        """The page and the anchor of each path."""
        for page in self._pages:
            self._find_places(page)

    def render(self) -> dict[Path, str]:
        """Return the new text of each page."""
        return {
            page: fill_parts(page, KIND, partial(self._format_part, page)) for page in self._pages
        }

    def _list_topics(self, entries: str) -> list[Topic]:
        return [topic for entry in entries.split() for topic in self._topics[entry]]

    def _find_places(self, page: Path) -> None:
        """Note the anchor of each topic, which depends on all the headings before it."""

        def outline(entries: str) -> str:
            return "\n".join(f"# {x.title}\t{x.path}" for x in self._list_topics(entries))

        headings = [x.partition("\t") for x in list_headings(fill_parts(page, KIND, outline))]
        anchors = list_anchors(title for title, _, _ in headings)
        for (_, _, path), anchor in zip(headings, anchors, strict=True):
            self._places[path] = page, anchor

    def _resolve(self, reader: Topic, name: str) -> Topic | None:
        """Return the topic that a name stands for in the text of `reader`, if any."""
        if not re.fullmatch(r"[\w.]+", name):
            return None
        first, _, member = name.partition(".")
        cls = reader.owner or reader
        package = cls.path.rpartition(".")[0]
        imported = self._by_definition.get(find(reader.module, first) or Definition("", "", ()))
        paths = [name, f"{cls.path}.{name}"]
        if imported:
            paths.append(f"{imported.path}.{member}".rstrip("."))
        if name[0].isupper():  # a word in lower case is more likely an argument
            paths += f"{package}.{name}", f"unisono.{name}"
        return next((self._by_path[path] for path in paths if path in self._by_path), None)

    def _link(self, page: Path, reader: Topic, name: str) -> str:
        code = f"`` {name} ``" if "`" in name else f"`{name}`"
        target = self._resolve(reader, name)
        is_argument = re.search(rf"(?m)(^ +|[(,] ?)\**{re.escape(name)}[:=]", reader.signature)
        if target is None or target is reader or target is reader.owner or is_argument:
            return code
        target_page, anchor = self._places[target.path]
        return f"[{code}]({'' if target_page == page else target_page.name}#{anchor})"

    def _format_part(self, page: Path, entries: str) -> str:
        return "\n\n".join(self._format_topic(page, each) for each in self._list_topics(entries))

    def _format_topic(self, page: Path, topic: Topic) -> str:
        link = partial(self._link, page, topic)
        blocks = [f"{'####' if topic.owner else '###'} `{topic.title}`"]
        if topic.owner is None:
            blocks.append(f"Full name: `{topic.path}`")
        if topic.signature:
            blocks.append(f"```python\n{topic.signature}\n```")
        described: dict[str, str] = {}
        for section in docstrings.split_sections(topic.docstring):
            if section.heading == "Attributes":
                described |= docstrings.split_items(section)
            elif section.heading != "Args" or topic.is_called:
                blocks.append(docstrings.format_section(section, link))
        if topic.protocols:
            blocks.append(f"Supports {' and '.join(topic.protocols)}.")
        if topic.attributes or described:
            blocks += "**Attributes**", format_attributes(topic.attributes, described, link)
        declarations = [topic.signature, *(each.declaration for each in topic.attributes)]
        names = dict.fromkeys(re.findall(r"\b[A-Z]\w*[a-z]\w*", " ".join(declarations)))
        text = "\n\n".join(blocks)
        types = [x for x in map(link, names) if x.startswith("[") and x not in text]
        return f"{text}\n\nSee also {', '.join(types)}." if types else text


def format_attributes(
    attributes: list[Attribute], described: dict[str, str], link: docstrings.Link
) -> str:
    """List the attributes of a class. `described` has the texts in the class's own docstring."""
    declarations = {name: name for name in described} | {x.name: x.declaration for x in attributes}
    texts = described | {each.name: each.docstring for each in attributes if each.docstring}
    order = dict.fromkeys([*(each.name for each in attributes), *described])
    return "\n".join(
        docstrings.format_item(
            f"`{declarations[name]}`", docstrings.format_text(texts.get(name, ""), link)
        )
        for name in order
    )


if __name__ == "__main__":
    sys.exit(finish(Reference().render()))
