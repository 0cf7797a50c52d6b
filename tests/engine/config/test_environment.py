"""Tests for path precedence: argument, configuration, environment, default."""

import pytest

from tests.engine.config.texts import HOST, RESOLVER, conf
from tests.support.cases import in_one_test
from unisono.engine.config import load
from unisono.engine.config.environment import PathSetting, ResolvedPath, resolve_path

ENVIRON = {
    "COROSYNC_MAIN_CONFIG_FILE": "/e/main",
    "COROSYNC_TOTEM_AUTHKEY_FILE": "/e/key",
    "COROSYNC_RUN_DIR": "/e/run",
    "STATE_DIRECTORY": "/e/state",
}


@in_one_test(
    ("subject", "drop", "argument", "configured", "path", "source"),
    [
        (PathSetting.MAIN_FILE, "", "/a", None, "/a", "argument"),
        (PathSetting.MAIN_FILE, "", None, None, "/e/main", "COROSYNC_MAIN_CONFIG_FILE"),
        (PathSetting.MAIN_FILE, "*", None, None, "/etc/corosync/corosync.conf", "default"),
        (PathSetting.KEY_FILE, "", "/a", "/c", "/a", "argument"),
        (PathSetting.KEY_FILE, "", None, "/c", "/c", "totem.keyfile"),
        (PathSetting.KEY_FILE, "", None, "", "/e/key", "COROSYNC_TOTEM_AUTHKEY_FILE"),
        (PathSetting.KEY_FILE, "*", None, None, "/etc/corosync/authkey", "default"),
        (PathSetting.STATE_DIR, "", None, "/c", "/c", "system.state_dir"),
        (PathSetting.STATE_DIR, "", "", None, "/e/state", "STATE_DIRECTORY"),
        (PathSetting.STATE_DIR, "STATE_DIRECTORY", None, None, "/e/run", "COROSYNC_RUN_DIR"),
        (PathSetting.STATE_DIR, "*", None, None, "/var/lib/corosync", "default"),
    ],
)
def test_highest_precedence_source_wins(
    subject: PathSetting,
    drop: str,
    argument: str | None,
    configured: str | None,
    path: str,
    source: str,
) -> None:
    environ = {name: value for name, value in ENVIRON.items() if drop not in ("*", name)}
    found = resolve_path(subject, environ, argument=argument, configured=configured)
    assert found == ResolvedPath(subject, path, source)
    assert str(found) == f"{subject.value}: {path} ({source})"


def test_empty_variable_counts_as_unset() -> None:
    environ = {"COROSYNC_MAIN_CONFIG_FILE": ""}
    assert resolve_path(PathSetting.MAIN_FILE, environ).source == "default"


@pytest.mark.parametrize(
    ("more", "environ", "state_dir"),
    [
        ("", {}, "/var/lib/corosync"),
        ("", ENVIRON, "/e/state"),
        ("system {\nstate_dir: /c\n}", ENVIRON, "/c"),
    ],
)
def test_load_reports_selected_state_dir(
    more: str, environ: dict[str, str], state_dir: str
) -> None:
    loaded = load(conf(more=more), "f", [], RESOLVER, HOST, environ=environ)
    assert loaded.settings.state_dir == state_dir
    assert state_dir in [choice.path for choice in loaded.paths]
