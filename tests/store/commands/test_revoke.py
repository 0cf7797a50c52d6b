"""Revocations across an import and a restore, with real members."""

import json
from pathlib import Path

import pytest
from cryptography import x509

from tests.rigs.processes.members import command, member
from tests.store.embedded.cluster import unique_addresses
from unisono import Counter, PermissionDenied, StorageError, UsageError, admin, blocking
from unisono._os.command import EXIT_REFUSED
from unisono._os.linux.key_file import write_key_file
from unisono.store.server.certificates import NEVER, Authority
from unisono.store.server.gateway.listeners import create_member_context

pytestmark = pytest.mark.long
OLD, ROTATED, NEW = (letter * 128 for letter in (b"x", b"y", b"z"))


@pytest.fixture
def address(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    for name in ("UNISONO_INSTANCE", "UNISONO_KEY", "UNISONO_URL"):
        monkeypatch.delenv(name, raising=False)
    write_key_file(tmp_path / "key", OLD, replace=False)
    return unique_addresses(1)[0]


def issue(file: str, name: str, key: bytes = OLD) -> None:
    write_key_file(Path(file), Authority(key).issue_client(name, NEVER), replace=True)


def is_admitted(address: str, file: str) -> bool:
    try:
        with blocking.connect(f"tls://{address}", credentials=file, timeout=60) as client:
            return client.open("visits", Counter).add() > 0
    except PermissionDenied:
        return False


def run(*arguments: str) -> str:
    result = command("admin", *arguments)
    assert result.returncode == 0, result.stderr
    return result.stdout


def test_list_of_revocations_is_imported(address: str) -> None:
    for file, name in ("web", "web"), ("leaked", "cron"), ("cron", "cron"):
        issue(file, name)
    serial = x509.load_pem_x509_certificate(Path("leaked").read_bytes()).serial_number
    entries = [f"cron:{serial:x}", "web"]
    Path("list").write_text(f"{entries[0]}\n\n web\n")
    options = "--key-file", "key", "--data-dir", "data", "--serve"
    with member(*options, f"unix:{Path.cwd()}/socket") as running:
        assert command("admin", "revocations", "data", "--import", "typo").returncode == 1
        assert json.loads(run("revocations", "data", "--import", "list", "--json")) == entries
        running.stop()
    with member(*options, address):
        assert [is_admitted(address, each) for each in ("web", "leaked", "cron")] == [0, 0, 1]
        issue("cron.pem", "cron")
        assert "NAME --only cron.pem" in command("admin", "revoke", "data", "cron.pem").stderr
        assert "not of 'web'" in command("admin", "revoke", "data", "web", "--only", "cron").stderr
        assert run("revoke", "data", "cron", "--only", "leaked", "--undo") == "REVOKED\nweb\n"
        assert is_admitted(address, "leaked")


def test_restore_needs_a_new_key_or_consent(address: str) -> None:
    """The key is rotated before the backup, which no client has used."""

    def describe(key: bytes, data_dir: str) -> tuple[str, ...]:
        write_key_file(Path(f"{data_dir}.key"), key, replace=True)
        return "--key-file", f"{data_dir}.key", "--data-dir", data_dir, "--serve", address

    write_key_file(Path("rotated"), ROTATED, replace=False)
    with member(*describe(OLD, "data")):
        for step in ("install", "rotated"), ("use",), ("remove",):
            assert command("auth", "keyring", *step, "--data-dir", "data").returncode == 0
        run("revoke", "data", "early")
        run("backup", "data", "backup")
        run("revoke", "data", "late")
    run("restore", "backup", "fresh", "--yes", "--new-key")
    assert "client can connect again" in command("admin", "force-new-cluster", "fresh").stderr
    run("force-new-cluster", "fresh", "--yes")
    for key in OLD, ROTATED:
        refusal = command("member", "--name", "drill", *describe(key, "fresh"))
        assert refusal.returncode == EXIT_REFUSED and "--forget-revocations" in refusal.stderr
    issue("late", "late", ROTATED)
    issue("early", "early", ROTATED)
    issue("web", "web", NEW)
    with member(*describe(NEW, "fresh")):
        assert (is_admitted(address, "late"), is_admitted(address, "web")) == (False, True)
    run("restore", "backup", "same", "--yes", "--forget-revocations")
    with member(*describe(ROTATED, "same")):
        assert (is_admitted(address, "late"), is_admitted(address, "early")) == (True, False)


def test_restore_never_assumes_that_an_unknown_key_is_new(address: str) -> None:
    """The cluster may have got its key, and revoked clients, after the backup."""
    with blocking.embedded("shop", data_dir="data") as node:
        node.ready()
        node.admin.backup("backup")
    with pytest.raises(UsageError, match=r"either --new-key, .* or --forget-revocations"):
        admin.restore_backup("backup", "restored")
    for flags in (), ("--new-key", "--forget-revocations"):
        result = command("admin", "restore", "backup", "restored", "--yes", *flags)
        assert result.returncode == 1 and "either --new-key" in result.stderr
    assert not Path("restored").exists()
    run("restore", "backup", "restored", "--yes", "--new-key")
    run("restore", "backup", "same", "--yes", "--forget-revocations")


def test_restore_distrusts_a_separate_key_and_an_own_authority(address: str) -> None:
    choices = {"key_file": "key"}, {"tls": create_member_context(NEW)}
    with blocking.embedded("shop", data_dir="data") as node:
        for options in choices:
            with node.admin.serve(address, **options):
                node.ready()
        node.admin.backup("backup")
    admin.restore_backup("backup", "restored", new_key=True)
    with blocking.embedded("shop", data_dir="restored") as node:
        for options in choices:
            with pytest.raises(StorageError, match="revoked later"):
                node.admin.serve(address, **options).__enter__()
