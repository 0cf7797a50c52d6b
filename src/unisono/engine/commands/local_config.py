"""Access to the local configuration file, for commands that work without a daemon.

Reading is best-effort: invalid parts of the file are ignored, since the daemon reports them.
"""

import os
from pathlib import Path

from unisono._base.config.grammar import Diagnostics, parse
from unisono._os.text_file import read_text
from unisono.engine.config.environment import PathSetting, resolve_path
from unisono.engine.config.key_map import KeyMap, read_key_map


def configuration_file(argument: Path | None = None) -> Path:
    """Return the path of the configuration file that `unisonod` would use."""
    override = None if argument is None else str(argument)
    return Path(resolve_path(PathSetting.MAIN_FILE, os.environ, argument=override).path)


def read_keys(file: Path) -> KeyMap | None:
    """Parse a configuration file into its keys, or return None if it is unreadable."""
    try:
        text = read_text(file)
    except OSError:
        return None
    return read_key_map(parse(text, str(file)), Diagnostics(str(file)))


def state_directory(config: Path | None = None) -> Path:
    """Return the state directory of the local daemon, or of one that uses the file `config`."""
    keys = read_keys(configuration_file(config))
    override = keys.section("system").explicit_text("state_dir") if keys else None
    return Path(resolve_path(PathSetting.STATE_DIR, os.environ, configured=override).path)
