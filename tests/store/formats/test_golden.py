"""Tests that no format changes without a new format level."""

from pathlib import Path
from typing import Any

import pytest
from msgspec import convert, msgpack

from tests.store.formats import recorder
from tests.store.formats.recorder import CONTENTS, GOLDEN
from tests.support import golden
from unisono import admin
from unisono.replication.levels import LEVELS
from unisono.replication.protocol.log import LogEntry, decode_view_record
from unisono.replication.protocol.messages import decode_message, encode_message
from unisono.replication.storage import maintenance
from unisono.replication.storage.backup_file import encode_backup, save_backup
from unisono.replication.storage.records import find_latest, seal
from unisono.store.state.catalog import Catalog
from unisono.store.state.object_table import BUILTIN_TYPES
from unisono.store.wire import messages

ADVICE = f"{golden.ADVICE}, and record that with `python -m tests.store.formats.recorder`"
SUPPORTED = range(LEVELS.low, LEVELS.high + 1)


@pytest.fixture(scope="module", params=SUPPORTED)
def samples(request: pytest.FixtureRequest) -> dict[str, Any]:
    return recorder.read_samples(request.param)


def test_layouts_are_unchanged() -> None:
    recorded = (GOLDEN / f"layouts-{LEVELS.high}.txt").read_text().splitlines()
    assert recorder.describe_layouts() == recorded, ADVICE


@pytest.mark.parametrize("level", SUPPORTED)
def test_values_and_signatures_are_unchanged(level: int) -> None:
    recorded = (GOLDEN / f"encodings-{level}.txt").read_text().splitlines()
    assert recorder.describe_encodings(level) == recorded, ADVICE


def test_every_builtin_command_belongs_to_a_supported_level() -> None:
    for cls in BUILTIN_TYPES.values():
        assert sorted(cls.commands) == cls.list_commands(LEVELS.high), ADVICE


def test_recorded_log_leads_to_the_recorded_state(samples: dict[str, Any]) -> None:
    for log, digests, snapshot in samples["histories"]:
        assert recorder.execute(convert(log, list[LogEntry])) == (digests, snapshot), ADVICE


def test_recorded_snapshot_is_restored(samples: dict[str, Any]) -> None:
    for *_, snapshot in samples["histories"]:
        catalog = Catalog()
        receiver = catalog.begin_restore()
        for record in snapshot:
            receiver.add(record)
        receiver.finish()
        with recorder.without_error_texts():
            assert [*catalog.snapshot()] == snapshot, ADVICE


def test_recorded_messages_are_encoded_as_before(samples: dict[str, Any]) -> None:
    for data in samples["messages"]:
        assert encode_message(decode_message(data)) == data, ADVICE
    for frame in samples["frames"]:
        message = msgpack.decode(
            frame[messages.LENGTH_BYTES :], type=messages.FromClient | messages.FromMember
        )
        assert messages.encode_frame(message) == frame, ADVICE


def test_recorded_files_are_read_and_encoded_as_before(
    samples: dict[str, Any], tmp_path: Path
) -> None:
    files, backup = samples["files"], tmp_path / "backup"
    for name, data in files.items():
        (tmp_path / name).write_bytes(data)
    for path in (tmp_path, backup):
        assert admin.inspect_store(path).problems == (), ADVICE
        assert {name: admin.read_object(path, name) for name in CONTENTS} == CONTENTS, ADVICE
    manifest = find_latest([files["main.witness"]], tmp_path)
    assert manifest is not None
    assert files["main.witness"].startswith(seal(manifest)), ADVICE
    log = maintenance.read_log(backup)
    save_backup(backup, encode_backup(log), lambda *_: None)
    assert backup.read_bytes() == files["backup"], ADVICE
    # Every replica encodes a view record for itself, and their hash chains must agree.
    views = [each.data for each in log.contents.entries if not each.client]
    assert views
    encoded = [msgpack.encode(decode_view_record(each)) for each in views]
    assert encoded == views, ADVICE
