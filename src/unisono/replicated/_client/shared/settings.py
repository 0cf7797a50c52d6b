"""The settings of a shared member, and the command that starts it."""

import base64
import hashlib
import os
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

KEY_VARIABLE: Final = "UNISONO_KEY"
_WITHHELD: Final = ("UNISONO_MEMBER_", KEY_VARIABLE, "NOTIFY_SOCKET", "WATCHDOG_", "LISTEN_")
"""Variables that would change the member's options, or make it speak for the caller's service."""


class Settings(NamedTuple):
    """The arguments of `unisono.shared`."""

    name: str
    options: Mapping[str, str]
    """The options of `unisono member` on which all processes of the host must agree."""
    key: bytes
    generation: int
    idle_timeout: float
    timeout: float

    def describe(self) -> dict[str, str]:
        """Return the settings that must agree, with a digest in place of the key."""
        digest = hashlib.sha256(b"unisono shared member " + self.key).hexdigest()[:8]
        return {**self.options, **({"key": f"with digest {digest}"} if self.key else {})}

    def command(self, address: str) -> list[str]:
        """Return the command line of the member, which contains no secrets."""
        options = {
            "name": self.name,
            **self.options,
            "serve": address,
            "exit_when_idle": self.idle_timeout,
            "timeout": self.timeout,
        }
        words = [f"--{name.replace('_', '-')}={value}" for name, value in options.items()]
        return [_find_interpreter(), "-P", "-m", "unisono", "member", *words]

    def environment(self) -> dict[str, str]:
        """Return the member's environment, in which it finds the same modules as this process."""
        variables = {k: v for k, v in os.environ.items() if not k.startswith(_WITHHELD)}
        variables["PYTHONPATH"] = os.pathsep.join(_find_import_paths())
        if self.key:
            is_text = b"\0" not in self.key
            key = self.key if is_text else b"base64:" + base64.b64encode(self.key)
            variables[KEY_VARIABLE] = os.fsdecode(key)
        return variables


def _find_interpreter() -> str:
    """Return the Python executable. In a server that embeds Python, `sys.executable` is not it."""
    if Path(sys.executable).name.startswith(("python", "pypy")):
        return sys.executable
    return str(Path(sys.exec_prefix, "bin", "python{}.{}".format(*sys.version_info)))


def _find_import_paths() -> list[str]:
    """Return `sys.path` with the standard library first, so that the application cannot hide it."""
    paths = [str(Path(each).absolute()) for each in sys.path]
    return sorted(paths, key=lambda path: not path.startswith(str(Path(os.__file__).parent)))
