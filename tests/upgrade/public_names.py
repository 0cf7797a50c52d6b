"""List the public names of this tree, and compare them with those of the last release.

At a release, and only then, record them in `public_names/`:

    .venv/bin/python -m tests.upgrade.public_names

Each line of a record is `NAME` or `NAME: PROPERTY`. docs/reference/stability.md has the rule.
"""

import argparse
import ast
import json
import re
from collections.abc import Callable, Collection, Iterable, Iterator
from importlib import import_module
from typing import Any

from tests.upgrade import json_output
from tools import generate_manuals, record_api
from tools.pages import ROOT
from unisono._base.config.directive import Status
from unisono._base.version import VERSION
from unisono.ais.services.configuration import SECTIONS as AIS_SECTIONS
from unisono.cli.main import COMMANDS, TOOLS
from unisono.engine.config.schema import SECTIONS as ENGINE_SECTIONS
from unisono.fencing.core.schema import SECTIONS as FENCING_SECTIONS
from unisono.store.client.url import _OPTIONS as URL_OPTIONS
from unisono.store.commands.member import command as member
from unisono.store.metrics import SECTIONS as METRICS

RECORD = ROOT / "tests/upgrade/public_names"
CHANGELOG = ROOT / "CHANGELOG.md"
HEADER = (
    f"# The names of release {VERSION}. Written by tests/upgrade/public_names.py; do not edit.\n"
)

# -- the Python API --------------------------------------------------------------------------------


def parse_parameters(signature: str) -> ast.arguments:
    (function,) = ast.parse(f"def f{signature[signature.index('(') :]}: ...").body
    assert isinstance(function, ast.FunctionDef)
    return function.args


def strip_signature(signature: str) -> str:
    """Return the parameters of a function without their annotations and default values."""
    parameters = parse_parameters(re.sub(r"\) -> .*", ")", signature))
    for node in ast.walk(parameters):
        if isinstance(node, ast.arg):
            node.annotation = None
    parameters.defaults = [ast.Constant(...) for _ in parameters.defaults]
    parameters.kw_defaults = [each and ast.Constant(...) for each in parameters.kw_defaults]
    return f"({ast.unparse(parameters)})"


def describe_python(prefix: str, line: str) -> str:
    """Convert a line of python-api.txt, other than the head of a class."""
    if function := re.match(r"((?:@\S+ )*(?:async )?def) (\w+)(\(.*)", line):
        kind, name, signature = function.groups()
        if "property" in kind or ".setter" in kind:
            return f"{prefix}.{name}" + ": writable" * (".setter" in kind)
        return f"{prefix}.{name}: {kind.replace('@overload ', '')}{strip_signature(signature)}"
    constant = re.fullmatch(r"(?:data |alias )?(\w+) (= [-\w.]+)", line)
    name = re.split(r"\W", re.sub(r"^(data|alias|module) ", "", line))[0]
    return f"{prefix}.{name}" + (f": {constant[2]}" if constant else "")


def describe_class(prefix: str, head: str, members: list[str]) -> Iterator[str]:
    name, _, bases = head.partition("class ")[2].removesuffix(")").partition("(")
    yield f"{prefix}.{name}: class"
    for base in re.findall(r"[\w.]+", re.sub(r"\[.*?\]", "", bases)):
        yield f"{prefix}.{name}: subclass of {base}"
    yield from (describe_python(f"{prefix}.{name}", line) for line in members)
    if head.startswith("@") or "NamedTuple" in bases:  # the fields make up the constructor
        fields = [line for line in members if re.match(r"\w+: ", line)]
        parameters = [each.partition(":")[0] + "=..." * (" = " in each) for each in fields]
        yield f"{prefix}.{name}: def({', '.join(parameters)})"


def list_python() -> Iterator[str]:
    for module, names in record_api.read_api().items():
        prefix = "supporting" if module == record_api.SUPPORTING else module
        for head, *rest in names.values():
            if re.match(r"(@.* )?class ", head):
                yield from describe_class(prefix, head, [*map(str.strip, rest)])
            else:
                yield from (describe_python(prefix, line) for line in (head, *rest))


# -- commands, configuration, metrics and the chart ------------------------------------------------


def list_parsers() -> dict[str, argparse.ArgumentParser]:
    """Return the parser of every program, subcommand and verb, by the words that invoke it."""
    programs = *generate_manuals.programs(), generate_manuals.fence_agent()
    parsers = {program.name: program.parser for program in programs}
    for name, parser in [*parsers.items()]:
        for action in parser._actions:
            if isinstance(action, argparse._SubParsersAction):
                parsers = {f"{name} {verb}": x for verb, x in action.choices.items()} | parsers
    return parsers | {name: import_module(module).parser() for name, module in TOOLS.items()}


def list_commands() -> Iterator[str]:
    for program in (*generate_manuals.programs(), generate_manuals.fence_agent()):
        yield from (f"{program.name} exit {status}" for status in program.statuses)
    for name, parser in list_parsers().items():
        yield name
        yield from (f"{name} exit {status}" for status in getattr(parser, "statuses", ()))
        operands = []
        for action in generate_manuals.arguments(parser):
            if isinstance(action, argparse._SubParsersAction):
                continue
            for option in action.option_strings:
                kind = "flag" if action.nargs == 0 else "value"
                yield f"{name} {option}: {kind}{' (required)' * action.required}"
            for option in action.option_strings or [""]:
                yield from (f"{name} {option}".strip() + f" {x}" for x in action.choices or ())
            if not action.option_strings:
                operands.append(action.nargs in (None, "+"))
        yield from (f"{name} operand {number + 1}" for number in range(len(operands)))
        # Old command lines work as long as they need not have more operands.
        yield f"{name}: needs {sum(operands)} operands"


def list_configuration() -> Iterator[str]:
    files = {
        "unisonod.conf": ENGINE_SECTIONS,
        "unisono-aisd.conf": AIS_SECTIONS,
        "unisono-fenced.conf": FENCING_SECTIONS,
    }
    for file, sections in files.items():
        for section in sections.values():
            for key in section.keys.values():
                name = f"{file} {section.path}.{key.name}"
                yield from (name, *(f"{name} {choice}" for choice in key.choices))
                if key.status is Status.SUPPORTED:
                    yield f"{name}: supported"
    yield from (f"URL {option}" for option in URL_OPTIONS)
    for path in (ROOT / "src").rglob("*.py"):
        # Only our own pytest plugin sets UNISONO_TEST_URL.
        yield from re.findall(r'"(UNISONO_(?!TEST_)\w*[A-Z])"', path.read_text())
    for action in generate_manuals.arguments(member.parser()):
        yield member.VARIABLE_PREFIX + action.option_strings[-1][2:].replace("-", "_").upper()


def list_metrics() -> Iterator[str]:
    for families in METRICS.values():
        yield from (f"{x.name}: {x.kind.value} {{{','.join(sorted(x.labels))}}}" for x in families)


def list_chart_values() -> Iterator[str]:
    schema = json.loads((ROOT / "packaging/helm/unisono/values.schema.json").read_text())

    def walk(path: str, node: dict[str, Any]) -> Iterator[str]:
        if "$ref" in node:
            node = schema["definitions"][node["$ref"].rpartition("/")[2]]
        kinds = node.get("enum") or node["type"]
        yield from (f"{path}: {kind}" for kind in (kinds if isinstance(kinds, list) else [kinds]))
        for name, child in node.get("properties", {}).items():
            yield from walk(f"{path}.{name}", child)

    return walk(".Values", schema)


def list_json_commands() -> Iterator[str]:
    """Yield each command that has `--json`, with each of its actions, and without aliases."""
    aliases = {name for name, x in TOOLS.items() if x in {y.module for y in COMMANDS.values()}}
    for name, parser in list_parsers().items():
        if "--json" in parser._option_string_actions and name not in aliases:
            verbs = [
                x
                for action in parser._actions
                if action.dest == "action"
                for x in action.choices or ()
            ]
            yield from [f"{name} {verb}" for verb in verbs] or [name]


KINDS: dict[str, Callable[[], Iterable[str]]] = {
    "python": list_python,
    "commands": list_commands,
    "json": json_output.list_keys,
    "configuration": list_configuration,
    "metrics": list_metrics,
    "chart": list_chart_values,
}

# -- the rule --------------------------------------------------------------------------------------


def accepts_same_calls(old: ast.arguments, new: ast.arguments) -> bool:
    """Return True if every call that is valid for `old` binds in the same way to `new`."""

    def required(parameters: ast.arguments) -> set[int | str]:
        count = len(parameters.posonlyargs + parameters.args) - len(parameters.defaults)
        keywords = zip(parameters.kwonlyargs, parameters.kw_defaults, strict=True)
        return {*range(count), *(each.arg for each, default in keywords if default is None)}

    start, positional = len(old.posonlyargs), [x.arg for x in new.posonlyargs + new.args]
    end = start + len(old.args)
    return (
        len(new.posonlyargs) <= start <= len(positional)
        and positional[start:end] == [x.arg for x in old.args]
        and {x.arg for x in old.kwonlyargs} <= {x.arg for x in new.args + new.kwonlyargs}
        and required(new) <= required(old)
        and (not old.vararg or (bool(new.vararg) and len(positional) == end))
        and (not old.kwarg or bool(new.kwarg))
    )


def satisfies(old: str, new: str) -> bool:
    """Return True if the property `new` keeps the promise that `old` has made."""
    if "def(" in old and old.partition("(")[0] == new.partition("(")[0]:
        return accepts_same_calls(parse_parameters(old), parse_parameters(new))
    if old.startswith("needs ") and new.startswith("needs "):
        return int(new.split()[1]) <= int(old.split()[1])
    return not old or {*new.split("|")} <= {*old.split("|")}  # a JSON key may lose a type


def find_broken(recorded: Collection[str], current: Iterable[str], steps: str = "") -> list[str]:
    """Describe each line of a record that no longer holds, unless `steps` mention its name.

    They mention a name in backticks, and a configuration key without its file. A name that has gone
    takes its parts with it: a class its members, a command its options, and a key its values.
    """
    properties: dict[str, list[str]] = {}
    for name, _, text in (line.partition(": ") for line in current):
        properties.setdefault(name, []).append(text)
    mentioned = set(re.findall(r"`([^`]+)`", " ".join(steps.replace("```", "").split())))
    wholes = {line.partition(": ")[0] for line in recorded}
    broken = []
    for line in recorded:
        name, _, old = line.partition(": ")
        found = properties.get(name, [])
        if any(satisfies(old, new) for new in found):
            continue
        parents = (name[: each.start()] for each in re.finditer(r"[ .\[]", name))
        names = name, *(each for each in parents if each in wholes and each not in properties)
        if mentioned.isdisjoint(re.sub(r"^\S+\.conf ", "", each) for each in names):
            broken.append(f"{line} -> {'; '.join(found) if found else 'gone'}")
    return broken


def read_record(kind: str) -> list[str]:
    return (RECORD / f"{kind}.txt").read_text().splitlines()[1:]


def read_upgrade_steps(changelog: str, recorded: str) -> str:
    """Return the upgrade steps of the changelog's entries that follow the release `recorded`."""
    later, heading, _ = changelog.partition(f"\n## {recorded} ")
    assert heading, f"the changelog has no release {recorded}"
    return "".join(re.findall(r"(?ms)^### Upgrade steps$(.*?)(?=^###? |\Z)", later))


def check(kind: str, current: Iterable[str]) -> list[str]:
    """Describe the names of the last release that have gone or changed without an upgrade step."""
    release = re.findall(r"\d+\.\d+\.\d+", (RECORD / f"{kind}.txt").read_text())[0]
    return find_broken(
        read_record(kind), current, read_upgrade_steps(CHANGELOG.read_text(), release)
    )


def main() -> None:
    record = {kind: {*list_names()} for kind, list_names in KINDS.items()}
    for kind, lines in record.items():  # recording again must not hide a broken promise
        if broken := check(kind, lines):
            raise SystemExit("\n".join(["these names have gone or changed:", *broken]))
    for kind, lines in record.items():
        (RECORD / f"{kind}.txt").write_text(HEADER + "".join(f"{x}\n" for x in sorted(lines)))


if __name__ == "__main__":
    main()
