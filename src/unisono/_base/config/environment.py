"""Environment: which configuration file, key file and state directory to use, and who says so.

Interface:   COROSYNC_MAIN_CONFIG_FILE, COROSYNC_TOTEM_AUTHKEY_FILE, COROSYNC_RUN_DIR (Corosync 2)
             and STATE_DIRECTORY (systemd.exec(5), Corosync 3.1.10).
Invariants:  argument, then the configuration's own key, then the environment, then the default.
"""

from collections.abc import Mapping
from enum import Enum
from typing import Final, NamedTuple

from unisono._base.config.schema import directive


class PathSetting(Enum):
    """What is chosen."""

    MAIN_FILE = "configuration file"
    KEY_FILE = "key file"
    STATE_DIR = "state directory"


class ResolvedPath(NamedTuple):
    """A path and where it comes from, for the log: `str()` gives one line."""

    subject: PathSetting
    path: str
    source: str
    """`argument`, `default`, a `section.key`, or the name of an environment variable."""

    def __str__(self) -> str:
        return f"{self.subject.value}: {self.path} ({self.source})"


MAIN_FILE_DEFAULT: Final = "/etc/corosync/corosync.conf"

_RULES: Final = {
    PathSetting.MAIN_FILE: ("", ("COROSYNC_MAIN_CONFIG_FILE",), MAIN_FILE_DEFAULT),
    PathSetting.KEY_FILE: (
        "totem.keyfile",
        ("COROSYNC_TOTEM_AUTHKEY_FILE",),
        directive("totem.keyfile").default_text,
    ),
    PathSetting.STATE_DIR: (
        "system.state_dir",
        ("STATE_DIRECTORY", "COROSYNC_RUN_DIR"),
        directive("system.state_dir").default_text,
    ),
}
"""Key of the configuration, variables in order, default."""


def choose(
    subject: PathSetting,
    environ: Mapping[str, str],
    *,
    argument: str | None = None,
    configured: str | None = None,
) -> ResolvedPath:
    """The path to use; None and empty mean not given. `configured` is the configuration's key."""
    key, variables, default = _RULES[subject]
    if argument:
        return ResolvedPath(subject, argument, "argument")
    if configured and key:
        return ResolvedPath(subject, configured, key)
    for name in variables:
        if environ.get(name):
            return ResolvedPath(subject, environ[name], name)
    return ResolvedPath(subject, default, "default")
