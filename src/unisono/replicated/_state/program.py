"""Class fingerprints, which decide whether two processes can share a replicated object.

A fingerprint holds a class's name, its declared version and the signatures of its commands. It is
stored with the object, so it must not depend on the Python version or on the process. Method
bodies, annotations and read-only methods are left out; a command whose behaviour differs between
replicas is caught by comparing the digests of its effects.

Arguments are sent by position and each replica fills in its own defaults. A call therefore means
the same everywhere only if the order of the parameters and their defaults are the same. A release
may add or remove commands, but needs a new version to change a signature.
"""

import inspect
from collections.abc import Callable, Iterable
from enum import Enum
from hashlib import sha256
from typing import Any

from msgspec import DecodeError, Struct, msgpack

from unisono._base.errors import UsageError, WireError
from unisono.replicated._state.arguments import rebuild_arguments
from unisono.replicated._state.decoding_cost import SMALL_BYTES
from unisono.replicated._state.plain_values import decode, encode, pack
from unisono.replicated._state.replicated_object import COMMAND_ATTRIBUTE, Replicated


class Parameter(Struct, frozen=True, array_like=True):
    """A parameter of a command."""

    name: str
    """The name, with a leading `*` if the parameter is variadic."""
    default: bytes = b""
    """The encoded default, if it is a plain value."""
    opaque_default: str = ""
    """The type of any other default, such as a sentinel, or the name of an enum member."""

    def __str__(self) -> str:
        if self.default:
            return f"{self.name}={_format_default(self.default)}"
        return f"{self.name}=<{self.opaque_default}>" if self.opaque_default else self.name


def _format_default(data: bytes) -> str:
    """Identify a default. A large one could be slow to decode, or an int that `repr` refuses."""
    if len(data) <= SMALL_BYTES:
        return ascii(decode(data))
    return f"<{len(data)} bytes, SHA-256 {sha256(data).hexdigest()}>"


class Program(Struct, frozen=True, array_like=True):
    """A decoded class fingerprint."""

    name: str
    version: int | None
    commands: dict[str, tuple[Parameter, ...]]


def describe_program(kind: type[Replicated]) -> bytes:
    """Return the encoded fingerprint of a class."""
    commands = {name: _describe_parameters(each) for name, each in find_commands(kind).items()}
    return msgpack.encode(Program(kind._stored_name, kind._version, commands))


def decode_program(program: bytes) -> Program:
    """Decode a fingerprint. Raises WireError if it is malformed."""
    try:
        return msgpack.decode(program, type=Program)
    except (DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise WireError(f"malformed class fingerprint: {error}") from error


def find_commands(kind: type[Replicated]) -> dict[str, Callable[..., Any]]:
    """Return the function that executes each command, sorted by name."""
    functions = {name: getattr(getattr(kind, name), COMMAND_ATTRIBUTE, None) for name in dir(kind)}
    return {name: rebuild_arguments(each) for name, each in functions.items() if each is not None}


def list_common_commands(programs: Iterable[bytes]) -> list[str]:
    """Return the names of the commands that all the fingerprints have."""
    return sorted(set.intersection(*(set(decode_program(each).commands) for each in {*programs})))


def name_class(program: bytes) -> str:
    """Return the name of the class that a fingerprint describes."""
    return decode_program(program).name


def _describe_parameters(function: Callable[..., Any]) -> tuple[Parameter, ...]:
    parameters = [*inspect.signature(function).parameters.values()]
    return tuple(map(_describe_parameter, parameters[1:]))


def _describe_parameter(parameter: inspect.Parameter) -> Parameter:
    name, default = parameter.name, parameter.default
    if parameter.kind is parameter.VAR_POSITIONAL:
        return Parameter(f"*{name}")
    if default is parameter.empty:
        return Parameter(name)
    try:
        return Parameter(name, encode(pack(default)))
    except UsageError:
        member = f".{default.name}" if isinstance(default, Enum) else ""
        return Parameter(name, opaque_default=type(default).__name__ + member)


def find_difference(program: bytes, other: bytes) -> str:
    """Explain why a process cannot use an object, or return "" if it can.

    Args:
        program: The fingerprint that the object was created or last upgraded with.
        other: The fingerprint of the process's class.
    """
    if program == other:
        return ""
    try:
        stored, local = decode_program(program), decode_program(other)
        return compare_classes(stored, local) or _compare_commands(stored, local)
    except WireError:
        return "this name is used by something that is not a replicated object: choose another name"


def compare_classes(stored: Program, local: Program) -> str:
    """Explain how the names or versions of two classes differ, or return ""."""
    if stored.name != local.name:
        return f"this name is used for a {stored.name}, not a {local.name}: choose another name"
    if stored.version != local.version:
        return (
            f"the object uses {_format_version(stored)}, but this process runs "
            f"{_format_version(local)}: stop all processes, then start the newer version everywhere"
        )
    return ""


def _compare_commands(stored: Program, local: Program) -> str:
    for name, parameters in local.commands.items():
        expected = stored.commands.get(name, parameters)
        if expected != parameters:
            return (
                f"command {local.name}.{name} takes ({', '.join(map(str, parameters))}) in this "
                f"process, but the object uses ({', '.join(map(str, expected))}): add a command "
                "with a new name instead, or stop all processes and declare a new version, as in "
                f"`class {local.name}(Replicated, version={(stored.version or 0) + 1})`"
            )
    return ""


def _format_version(program: Program) -> str:
    if program.version is None:
        return f"{program.name} without a version"
    return f"version {program.version} of {program.name}"
