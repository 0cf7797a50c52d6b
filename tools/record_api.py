"""Record the public Python API in docs/reference/python-api.txt, which a test compares.

    python -m tools.record_api

`make rewrite` does not run this, because a change of the API must be deliberate. Signatures are
read from the source text, so the record is the same on every version of Python, and the adapters'
host projects need not be installed. It does not say where a name is defined, which may change.
"""

import ast
import copy
import re
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from importlib.util import resolve_name
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parent.parent
RECORD = ROOT / "docs/reference/python-api.txt"
COMMAND = ".venv/bin/python -m tools.record_api"
HEADER = f"# The public Python API. After a deliberate change, run: {COMMAND}\n"
MODULES = (
    "unisono",
    "unisono.blocking",
    "unisono.admin",
    "unisono.replication",
    "unisono.ais",
    "unisono.ais.blocking",
    "unisono.ais.sa",
    "unisono.sam",
    "unisono.testing",
    "unisono.testing.plugin",
    "unisono.contrib.celery",
    "unisono.contrib.django",
    "unisono.contrib.tooz",
)
PLUGINS = ("unisono.contrib.celery", "unisono.contrib.tooz")
"""Modules whose classes users only name. Their methods belong to the host project's interface."""
SUPPORTING = "supporting types, which signatures mention but no module exports"
Function = ast.FunctionDef | ast.AsyncFunctionDef


class Definition(NamedTuple):
    """The statements that define a name. An overloaded function has several."""

    module: str
    name: str
    nodes: tuple[ast.stmt, ...]


def source_of(module: str) -> Path | None:
    path = ROOT / "src" / module.replace(".", "/")
    candidates = path / "__init__.pyi", path / "__init__.py", path.with_suffix(".py")
    return next(filter(Path.exists, candidates), None)


def flatten(body: list[ast.stmt]) -> Iterator[ast.stmt]:
    """Yield the statements that a type checker sees, also those under `if` and `with`."""
    for node in body:
        yield from flatten(node.body) if isinstance(node, ast.If | ast.With) else [node]


@cache
def statements(module: str) -> list[ast.stmt]:
    path = source_of(module)
    return list(flatten(ast.parse(path.read_text()).body)) if path else []


def name_of(node: ast.stmt) -> str:
    """Return the name that a statement defines, or an empty string."""
    match node:
        case ast.ClassDef(name) | ast.FunctionDef(name) | ast.AsyncFunctionDef(name):
            return name
        case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)):
            return name
    return ""


@cache
def find(module: str, name: str) -> Definition | None:
    """Follow imports to the definition of a name. Return None for a module or a foreign name."""
    if nodes := tuple(node for node in statements(module) if name_of(node) == name):
        return Definition(module, name, nodes)
    for node in statements(module):
        if isinstance(node, ast.ImportFrom) and node.module and node.module != module:
            for alias in node.names:
                if (alias.asname or alias.name) == name:
                    return find(resolve_name("." * node.level + node.module, module), alias.name)
    return None


def exports(module: str) -> list[str]:
    if module == "unisono.testing.plugin":
        functions = [node for node in statements(module) if isinstance(node, Function)]
        return sorted(node.name for node in functions if "fixture" in decorators(node))
    match find(module, "__all__"):
        case Definition(nodes=(ast.Assign(value=names),)):
            return sorted(ast.literal_eval(names))
    return sorted(import_module(module).__all__)


def is_public(name: str) -> bool:
    return bool(re.fullmatch(r"[A-Za-z]\w*|__(?!slots|repr|del_|post_init)\w+__", name))


def decorators(node: Function | ast.ClassDef) -> str:
    """Return the decorators that change how a name is used."""
    visible = (
        r"overload|.*property|.*setter|\w+method|\w*contextmanager|dataclass.*|event|.*fixture"
    )
    names = map(ast.unparse, node.decorator_list)
    return "".join(f"@{name} " for name in names if re.fullmatch(visible, name))


def lineage(definition: Definition) -> Iterator[tuple[str, ast.ClassDef]]:
    """Yield a class and those of its bases that Unisono defines, each with its module."""
    if isinstance(node := definition.nodes[0], ast.ClassDef):
        yield definition.module, node
        for base in node.bases:
            if parent := find(definition.module, ast.unparse(base).partition("[")[0]):
                yield from lineage(parent)


class Recorder:
    """Describes definitions, and collects the classes that their signatures mention."""

    def __init__(self) -> None:
        self.names: dict[Definition, str] = {}
        for module in MODULES:
            for name in exports(module):
                if definition := find(module, name):
                    self.names.setdefault(definition, f"{module}.{name}")
        self.supporting: list[Definition] = []
        reference = "".join(path.read_text() for path in RECORD.parent.glob("python*.md"))
        # The reference lists `Name()` for a class whose instances only Unisono creates.
        self._not_constructed = set(re.findall(r"(?m)^(unisono[\w.]+)\(\)$", reference))

    def annotation(self, module: str, node: ast.expr) -> str:
        """Return a type, with its aliases expanded."""
        match node:
            case ast.Constant(str(text)):
                return self.annotation(module, ast.parse(text, mode="eval").body)
            case ast.Subscript(ast.Name("Literal")):
                return ast.unparse(node)
            case ast.Subscript(ast.Name("Annotated"), ast.Tuple([inner, *_])):
                return self.annotation(module, inner)
            case ast.Subscript(generic, arguments):
                outer, inside = self.annotation(module, generic), self.annotation(module, arguments)
                if "[" in outer:  # an alias with one type variable
                    return re.sub(r"\b[A-Z]\b", inside, outer)
                return f"{outer}[{inside}]"
            case ast.BinOp(left, _, right):
                return f"{self.annotation(module, left)} | {self.annotation(module, right)}"
            case ast.Tuple(items) | ast.List(items):
                text = ", ".join(self.annotation(module, each) for each in items)
                return f"[{text}]" if isinstance(node, ast.List) else text
            case ast.Name(name) if definition := find(module, name):
                return self.resolve(definition)
        return ast.unparse(node)

    def resolve(self, definition: Definition) -> str:
        """Return the name of a class or a type variable, or what an alias stands for."""
        match definition.nodes[0]:
            case ast.ClassDef():
                if definition not in self.names and definition not in self.supporting:
                    self.supporting.append(definition)
            case ast.Assign(value=ast.Call(ast.Name("NewType"), [_, value])):
                return self.annotation(definition.module, value)
            case ast.Assign(value=value) | ast.AnnAssign(value=ast.expr() as value):
                if not isinstance(value, ast.Call):
                    return self.annotation(definition.module, value)
        return definition.name

    def value(self, module: str, node: ast.expr) -> str:
        """Return an expression, or its value if it consists of named constants."""
        text = ast.unparse(node)
        if re.fullmatch(r"[A-Z_0-9 */<-]+", text) and ".contrib." not in module:
            return repr(eval(text, vars(import_module(module))))  # noqa: S307  # our own constants
        return text

    def function(self, module: str, node: Function) -> str:
        arguments = copy.deepcopy(node.args)
        arguments.defaults = [ast.Name(self.value(module, each)) for each in arguments.defaults]
        keywords = zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True)
        public = {each: default for each, default in keywords if is_public(each.arg)}
        arguments.kwonlyargs = list(public)
        arguments.kw_defaults = [
            each and ast.Name(self.value(module, each)) for each in public.values()
        ]
        for each in ast.walk(arguments):
            if isinstance(each, ast.arg) and each.annotation:
                each.annotation = ast.Name(self.annotation(module, each.annotation))
        result = self.annotation(module, node.returns) if node.returns else "None"
        coroutine = re.fullmatch(r"Coroutine\[Any, Any, (.*)\]", result)
        keyword = "async def" if coroutine or isinstance(node, ast.AsyncFunctionDef) else "def"
        result = coroutine[1] if coroutine else result
        return f"{decorators(node)}{keyword} {node.name}({ast.unparse(arguments)}) -> {result}"

    def lines(self, module: str, nodes: list[ast.stmt]) -> Iterator[str]:
        """Describe a function or an attribute. Overloads take the place of the implementation."""
        overloads: list[ast.stmt] = [
            node for node in nodes if isinstance(node, Function) and "@overload" in decorators(node)
        ]
        for node in overloads or nodes:
            if isinstance(node, Function):
                yield self.function(module, node)
            elif isinstance(node, ast.Assign | ast.AnnAssign):
                text = name_of(node)
                if isinstance(node, ast.AnnAssign):
                    text += f": {self.annotation(module, node.annotation)}"
                yield f"{text} = {self.value(module, node.value)}" if node.value else text

    def members(self, definition: Definition, name: str) -> Iterator[str]:
        """Describe the fields of a class in their order, then its other members by name."""
        found: dict[str, tuple[str, list[ast.stmt]]] = {}
        attributes = set()
        for module, cls in lineage(definition):
            body = list(flatten(cls.body))
            for member in filter(is_public, map(name_of, body)):
                found.setdefault(member, (module, [n for n in body if name_of(n) == member]))
            attributes |= {
                node.attr
                for node in ast.walk(cls)
                if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)
                if ast.unparse(node.value) == "self" and is_public(node.attr)
            }
        if name.replace(".blocking", "") in self._not_constructed or definition in self.supporting:
            found.pop("__init__", None)
        methods = sorted(key for key, (_, nodes) in found.items() if isinstance(nodes[0], Function))
        for member, (module, nodes) in found.items():
            if member not in methods:
                yield from self.lines(module, nodes)
        yield from sorted(attributes - set(found))
        for member in methods:
            yield from self.lines(*found[member])

    def bases(self, definition: Definition) -> Iterator[str]:
        """Yield the public and the foreign bases of a class. The others may change."""
        node = definition.nodes[0]
        assert isinstance(node, ast.ClassDef)
        for base in map(ast.unparse, node.bases):
            parent = find(definition.module, base.partition("[")[0])
            yield from [base] if parent is None or parent in self.names else self.bases(parent)

    def describe(self, definition: Definition, name: str) -> Iterator[str]:
        node = definition.nodes[0]
        if isinstance(node, ast.Assign | ast.AnnAssign):
            value = self.value(definition.module, ast.Name(definition.name))
            yield f"data {definition.name} = {value}".removesuffix(f" = {definition.name}")
        elif isinstance(node, ast.ClassDef):
            bases = ", ".join(dict.fromkeys(self.bases(definition)))
            yield f"{decorators(node)}class {node.name}({bases})".removesuffix("()")
            if not name.startswith(PLUGINS):
                yield from (f"    {line}" for line in self.members(definition, name))
        else:
            yield from self.lines(definition.module, list(definition.nodes))


def standard_names() -> Iterator[tuple[str, list[str]]]:
    """Describe the functions and constants of AIS, which `sa` creates on first use."""
    sa = import_module("unisono.ais.sa")
    for name in sorted(set(dir(sa)) - set(sa.__all__)):
        value = getattr(sa, name)
        value = int(value) if isinstance(value, int) else value
        yield name, [f"def {sa.usage(name)}" if callable(value) else f"data {name} = {value!r}"]


@cache
def read_api() -> dict[str, dict[str, list[str]]]:
    """Return the lines that describe each name, by module."""
    recorder = Recorder()
    api: dict[str, dict[str, list[str]]] = {}
    for module in MODULES:
        api[module] = {}
        for name in exports(module):
            if (definition := find(module, name)) is None:
                lines = [f"module {name}"]
            elif (first := recorder.names[definition]) != f"{module}.{name}":
                lines = [f"alias {name} = {first}"]
            else:
                lines = list(recorder.describe(definition, first))
            api[module][name] = lines
    api["unisono.ais.sa"].update(standard_names())
    supporting = {}
    for definition in recorder.supporting:  # which grows meanwhile
        path = f"{definition.module}.{definition.name}"
        supporting[path] = list(recorder.describe(definition, path))
    api[SUPPORTING] = dict(sorted(supporting.items(), key=lambda item: item[1]))
    return api


def render() -> str:
    lines = [HEADER]
    for module, names in read_api().items():
        lines.append(f"\n[{module}]\n")
        lines.extend(f"{line}\n" for each in names.values() for line in each)
    return "".join(lines)


if __name__ == "__main__":
    RECORD.write_text(render())
