"""Selection of the configuration file, key file and state directory.

In order of precedence, a path comes from a command-line argument, a configuration key, an
environment variable or the default. The variables are COROSYNC_MAIN_CONFIG_FILE,
COROSYNC_TOTEM_AUTHKEY_FILE and COROSYNC_RUN_DIR (from Corosync 2), and STATE_DIRECTORY (from
systemd.exec(5) and Corosync 3.1.10).
"""

from collections.abc import Mapping
from enum import Enum
from typing import Final, NamedTuple

from unisono.engine.config.schema import directive


class PathSetting(Enum):
    """A path that can be set in more than one way."""

    MAIN_FILE = "configuration file"
    KEY_FILE = "key file"
    STATE_DIR = "state directory"


class ResolvedPath(NamedTuple):
    """A selected path and its source. `str()` formats it for the log."""

    subject: PathSetting
    path: str
    source: str
    """The origin of the path: `argument`, `default`, a `section.key` or an environment variable."""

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
"""For each path: its configuration key, its environment variables by precedence, its default."""


def resolve_path(
    subject: PathSetting,
    environ: Mapping[str, str],
    *,
    argument: str | None = None,
    configured: str | None = None,
) -> ResolvedPath:
    """Return the path from the source with the highest precedence, ignoring empty values.

    Args:
        subject: The path to select.
        environ: The environment variables.
        argument: The value from the command line, if any.
        configured: The value from the configuration file, if any.
    """
    key, variables, default = _RULES[subject]
    if argument:
        return ResolvedPath(subject, argument, "argument")
    if configured and key:
        return ResolvedPath(subject, configured, key)
    for name in variables:
        if environ.get(name):
            return ResolvedPath(subject, environ[name], name)
    return ResolvedPath(subject, default, "default")
