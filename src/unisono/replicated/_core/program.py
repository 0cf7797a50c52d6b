"""Program: what a class of replicated objects does, as bytes that others can compare.

Interface:   `describe_program`; `find_difference` between two descriptions; `name_class`;
             `find_commands` of a class, `list_common_commands` of several descriptions.
Invariants:  a class with a version is its version; of others, every method counts, without comments
             and docstrings. Two versions of Python compile differently: then parameters count.
"""

import inspect
import sys
from collections.abc import Callable, Iterable
from hashlib import sha256
from types import CodeType, FunctionType
from typing import Any, Final

from unisono._base.errors import WireError
from unisono.replicated._core.plain_values import ATOMS, decode, encode, pack
from unisono.replicated._core.replicated_object import COMMAND_ATTRIBUTE, Replicated

_WHAT_TO_DO: Final = (
    "stop all processes, then start the same code everywhere. Rolling upgrades require a "
    "versioned class: class {}(Replicated, version=1)"
)
DIGEST_CHARS: Final = 16
_MERGED: Final = "writes='always'"
_FORMAT: Final = 3
"""Of what replicas of an object say to each other, and of operations in its file."""


def describe_program(kind: type[Replicated], *, is_merged: bool = False) -> bytes:
    """What `find_difference` compares. `is_merged`: partitions write, and are merged later."""
    parts = []
    for part in kind.__mro__:
        if part is Replicated:
            break
        version = vars(part).get("_version")
        if version is not None:
            parts.append([part.__name__, version, {}])
            break  # what it derives from is its own matter
        parts.append([part.__name__, None, _describe_members(part)])
    python, commands = sys.version_info[:2], sorted(find_commands(kind))
    return encode(pack([[_FORMAT, *python], parts, commands, *[_MERGED] * is_merged]))


def find_commands(kind: type[Replicated]) -> dict[str, Callable[..., Any]]:
    """By name: the function of each command, which runs in all copies."""
    functions = {name: getattr(getattr(kind, name), COMMAND_ATTRIBUTE, None) for name in dir(kind)}
    return {name: function for name, function in functions.items() if function is not None}


def list_common_commands(programs: Iterable[bytes]) -> list[str]:
    """Those that all have: classes of one version can differ in the others."""
    return sorted(set.intersection(*(set(decode(each)[2]) for each in {*programs})))


def _describe_members(kind: type) -> dict[str, list[str]]:
    """By name: what a caller sees, and a digest of what it does."""
    members = {}
    for name, value in vars(kind).items():
        if isinstance(value, property):
            value = value.fget
        function = getattr(value, COMMAND_ATTRIBUTE, value)
        function = getattr(function, "__func__", function)
        if isinstance(function, FunctionType):
            members[name] = [str(inspect.signature(function)), _digest_function(function)]
        elif type(value) in ATOMS and not name.startswith("__") and name != "_version":
            members[name] = [repr(value), ""]
    return members


def _digest_function(function: FunctionType) -> str:
    code = function.__code__
    constants = code.co_consts
    if function.__doc__ is not None and constants[:1] == (function.__doc__,):
        constants = constants[1:]
    defaults = repr((function.__defaults__, function.__kwdefaults__))
    return _digest_code(code, constants, defaults)


def _digest_code(code: CodeType, constants: tuple[Any, ...], more: str = "") -> str:
    found = [
        _digest_code(each, each.co_consts)
        if isinstance(each, CodeType)
        else repr(sorted(each, key=repr) if isinstance(each, frozenset) else each)
        for each in constants
    ]
    what = (code.co_code, code.co_names, code.co_varnames, code.co_freevars, found, more)
    return sha256(repr(what).encode("utf-8", "surrogatepass")).hexdigest()[:DIGEST_CHARS]


def name_class(program: bytes) -> str:
    """The class that a program describes."""
    _, parts, *_ = decode(program)
    return str(parts[0][0])


def find_difference(program: bytes, other: bytes) -> str:
    """Why who runs `other` cannot take part beside `program`; empty: it can."""
    if program == other:
        return ""
    try:
        python, parts, _, *writes = decode(program)
        other_python, other_parts, other_commands, *other_writes = decode(other)
        if python[0] != other_python[0]:
            return (
                "the other replicas run a different version of Unisono: use the same one everywhere"
            )
        if not all(type(each) is str for each in other_commands):
            raise WireError("malformed class fingerprint: command names must be strings")
        names, other_names = ([name for name, _, _ in each] for each in (parts, other_parts))
        if names[0] == other_names[0] and names != other_names:
            what = f"{names[0]} has different base classes in the other replicas"
            return f"{what}: {_WHAT_TO_DO.format(names[0])}"
        if names != other_names:
            return (
                f"the other replicas use this name for a {names[0]}, not a {other_names[0]}: "
                "choose another name"
            )
        if writes != other_writes:
            how = "with" if writes else "without"
            return (
                f"the other replicas opened the object {how} {_MERGED}: use the same setting "
                "everywhere"
            )
        for (name, version, members), (_, other_version, other_members) in zip(
            parts, other_parts, strict=True
        ):
            if version != other_version:
                what = f"the other replicas run {_name(name, version)}, but this process runs "
                return f"{what}{_name(name, other_version)}: {_WHAT_TO_DO.format(name)}"
            what = _find_member(members, other_members, is_compiled_alike=python == other_python)
            if what:
                return f"{name}.{what} differs in the other replicas: {_WHAT_TO_DO.format(name)}"
    except (WireError, ValueError, TypeError, IndexError):
        return "this name is used by a group that is not a replicated object: choose another name"
    return ""


def _name(kind: str, version: int | None) -> str:
    return f"{kind} without a version" if version is None else f"version {version} of {kind}"


def _find_member(
    members: dict[str, list[str]], others: dict[str, list[str]], *, is_compiled_alike: bool
) -> str:
    """The first that differs; empty if none does."""
    for name in sorted({*members, *others}):
        one, other = members.get(name, ["", ""]), others.get(name, ["", ""])
        if one[0] != other[0] or (is_compiled_alike and one != other):
            return name
    return ""
