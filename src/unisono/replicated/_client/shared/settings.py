"""The settings of a shared member, and the command that starts it."""

import base64
import hashlib
import os
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

from unisono._base.errors import UsageError

IDLE_SECONDS_MAX: Final = 86_400
KEY_VARIABLE: Final = "UNISONO_KEY"
_WITHHELD: Final = ("UNISONO_MEMBER_", KEY_VARIABLE, "NOTIFY_SOCKET", "WATCHDOG_", "LISTEN_")
"""Variables that would change the member's options, or make it speak for the caller's service."""


class Settings(NamedTuple):
    """How to start a member on demand."""

    name: str
    options: Mapping[str, str]
    """The options of `unisono member` on which all processes of the host must agree."""
    key: bytes
    generation: int
    idle_timeout: float
    flags: tuple[str, ...] = ()
    """Further arguments, which are not compared."""
    has_default_storage: bool = False
    """Whether the caller has chosen neither `data_dir` nor `in_memory`."""

    def describe(self) -> dict[str, str]:
        """Return the settings that must agree, with a digest in place of the key."""
        digest = hashlib.sha256(b"unisono shared member " + self.key).hexdigest()[:8]
        storage = {"storage": "the default"} if self.has_default_storage else {}
        return {**self.options, **storage, **({"key": f"with digest {digest}"} if self.key else {})}

    def command(self, address: str) -> list[str]:
        """Return the command line of the member, which contains no secrets."""
        options = {**self.options, "serve": address, "exit_when_idle": self.idle_timeout}
        words = [f"--{name.replace('_', '-')}={value}" for name, value in options.items()]
        return [_find_interpreter(), "-P", "-m", "unisono", "member", *self.flags, *words]

    def environment(self) -> dict[str, str]:
        """Return the member's environment, in which it finds the same modules as this process."""
        variables = {k: v for k, v in os.environ.items() if not k.startswith(_WITHHELD)}
        variables["PYTHONPATH"] = os.pathsep.join(_find_import_paths())
        if self.key:
            is_text = b"\0" not in self.key
            key = self.key if is_text else b"base64:" + base64.b64encode(self.key)
            variables[KEY_VARIABLE] = os.fsdecode(key)
        return variables


def create_settings(
    name: str, given: Mapping[str, object], key: bytes | str | None, generation: int, idle: float
) -> Settings:
    """Return the settings for the arguments of `unisono.shared`. Raises UsageError."""
    options = {option: str(value) for option, value in given.items() if value is not None}
    if key is not None and "key_file" in options:
        raise UsageError("pass either `key` or `key_file`, not both")
    if not 1 <= idle <= IDLE_SECONDS_MAX:
        raise UsageError(f"idle_timeout must be between 1 and {IDLE_SECONDS_MAX} s, got {idle}")
    if type(generation) is not int:
        raise UsageError(f"generation must be an integer, got {generation!r}")
    if key is None and "key_file" not in options:
        key = os.environ.get(KEY_VARIABLE)
    in_memory = options.pop("in_memory", None)
    flags = (f"--name={name}", *(("--in-memory",) if in_memory else ()))
    is_default = not in_memory and "data_dir" not in options
    return Settings(name, options, os.fsencode(key or b""), generation, idle, flags, is_default)


def _find_interpreter() -> str:
    """Return the Python executable. In a server that embeds Python, `sys.executable` is not it."""
    if Path(sys.executable).name.startswith(("python", "pypy")):
        return sys.executable
    return str(Path(sys.exec_prefix, "bin", "python{}.{}".format(*sys.version_info)))


def _find_import_paths() -> list[str]:
    """Return `sys.path` with the standard library first, so that the application cannot hide it."""
    paths = [str(Path(each).absolute()) for each in sys.path]
    return sorted(paths, key=lambda path: not path.startswith(str(Path(os.__file__).parent)))
