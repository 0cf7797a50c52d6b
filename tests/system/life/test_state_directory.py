"""The state directory: missing, full, read-only or gone, and the ring sequence is never lost."""

import os
import resource
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from tests.system.life.daemons import Place, forked
from tests.system.life.island import AGAIN, READ_ONLY, inside, mount, unmount
from unisono._base.ids import NodeId
from unisono._engine.daemon.ring_id_file import RING_SEQ_LAYOUT, RingIdFile, RingIdFileError

pytestmark = pytest.mark.root
STATE = Path("/run/state")
SIZE = "size=16k,mode=755"
BOTH = "Members[2]: 1 2"


def _fill(directory: Path) -> Path:
    """Take all the space that is left."""
    filler = directory / "filler"
    with filler.open("wb", buffering=0) as file, suppress(OSError):
        while True:
            file.write(bytes(4096))
    return filler


def _spoil(directory: Path, how: str) -> None:
    match how:
        case "missing":
            return
        case "full":
            directory.mkdir()
            mount("tmpfs", str(directory), SIZE)
            _fill(directory)
        case "read-only":
            directory.mkdir()
            mount("tmpfs", str(directory), SIZE, flags=READ_ONLY)
        case "a file":
            directory.write_text("")


def refused(how: str, *, is_default: bool) -> list[list[object]]:
    """Start in both modes: status and last line each."""
    if is_default:
        _spoil(STATE, how)
        directory = STATE / "below" if how == "missing" else STATE
        place = Place("/run/one", more=f"system {{\n    state_dir: {directory}\n}}\n")
        ways = [["-c", str(place.config), "--node-id", "1", *more] for more in ([], ["-f"])]
    else:
        place = Place("/run/one")
        place.instance = STATE if how != "missing" else STATE / "below"
        _spoil(STATE, how)
        ways = [place.options(), place.options("-f")]
    ran = [forked(way) for way in ways]
    return [[each.status, each.output.splitlines()[-1]] for each in ran]


def refused_by_default(how: str) -> list[list[object]]:
    return refused(how, is_default=True)


def refused_as_instance(how: str) -> list[list[object]]:
    return refused(how, is_default=False)


REMEDY_SPACE = "No space left on device; free up space on its file system"
REMEDY_WRITABLE = "Read-only file system; make its file system writable"


@pytest.mark.parametrize(
    ("how", "status", "text"),
    [
        ("missing", 16, "run `mkdir -p /run/state/below` as root, or set system.state_dir"),
        ("a file", 16, "state directory /run/state cannot be created (File exists)"),
        ("full", 21, f"cannot store the ring sequence in /run/state/ringid_1: {REMEDY_SPACE}"),
        ("read-only", 21, f"ring sequence in /run/state/ringid_1: {REMEDY_WRITABLE}"),
    ],
)
def test_state_directory_when_unusable_then_refused_with_a_remedy(
    how: str, status: int, text: str
) -> None:
    for answer, line in inside(refused_by_default, how):
        assert answer == status
        assert text in line


@pytest.mark.parametrize(
    ("how", "status", "text"),
    [
        ("missing", 16, "/run/state/below: No such file or directory; create its directory"),
        ("a file", 16, "/run/state: /run/state is not a directory"),
        ("full", 17, f"cannot write /run/state/unisonod.pid: {REMEDY_SPACE}"),
        ("read-only", 17, f"cannot write /run/state/unisonod.pid: {REMEDY_WRITABLE}"),
    ],
)
def test_instance_directory_when_unusable_then_refused_with_a_remedy(
    how: str, status: int, text: str
) -> None:
    for answer, line in inside(refused_as_instance, how):
        assert answer == status
        assert text in line


# -- while it runs -------------------------------------------------------------------------------


def _stored(place: Place) -> int:
    return int.from_bytes((place.instance / "ringid_1").read_bytes(), sys.byteorder)


def _used(place: Place) -> list[int]:
    """The sequences of the rings that the log tells of."""
    found = []
    for line in place.log.read_text().splitlines():
        if "A new membership (" in line:
            found.append(int(line.partition("(")[2].partition(")")[0].split(".")[1], 16))
    return found


def runs_out(how: str) -> dict[str, Any]:
    """Node 1's directory becomes unusable; then node 2 comes, and node 1 forms a ring with it."""
    first, second = (Place(f"/run/n{n}", node=n, nodes=2) for n in (1, 2))
    first.instance.mkdir(mode=0o755)
    mount("tmpfs", str(first.instance), SIZE)
    daemon = first.start()
    match how:
        case "full":
            filler = _fill(first.instance)
        case "read-only":
            # The daemon writes on the mount below, which cannot change; one above it can.
            mount("", str(first.instance), source=str(first.instance))
            mount("", str(first.instance), flags=READ_ONLY | AGAIN)
        case "gone":
            unmount(str(first.instance), lazily=True)
            first.instance.rmdir()
    other = second.start()
    first.await_line(BOTH, pid=daemon.pid)
    match how:
        case "full":
            filler.unlink()
        case "read-only":
            unmount(str(first.instance))
            first.await_line("Ring sequence stored in")
        case "gone":
            return {"log": first.log.read_text(), "ends": [daemon.stop(), other.stop()]}
    log, used, kept = first.log.read_text(), _used(first), _stored(first)
    daemon.send(signal.SIGKILL)
    daemon.wait()
    again = first.start()
    first.await_line(BOTH)
    return {
        "log": log, "kept": kept, "used": used, "again": _used(first),
        "left": sorted(os.listdir(first.instance)), "ends": [again.stop(), other.stop()],
    }  # fmt: skip


@pytest.mark.parametrize("how", ["full", "read-only"])
def test_state_directory_when_it_fails_while_running_then_the_node_goes_on_and_no_sequence_is_lost(
    how: str,
) -> None:
    found = inside(runs_out, how)
    told = found["log"].count("cannot store the ring sequence")
    assert told == (1 if how == "read-only" else 0)
    assert max(found["used"]) == found["kept"]
    assert min(found["again"]) > max(found["used"])
    assert found["ends"] == [0, 0]
    assert [name for name in found["left"] if name.startswith(".")] == []


def test_state_directory_when_it_vanishes_while_running_then_told_and_the_node_goes_on() -> None:
    found = inside(runs_out, "gone")
    assert found["log"].count("cannot store the ring sequence") == 1
    assert found["ends"] == [0, 0]


# -- the store itself ----------------------------------------------------------------------------


def full_store() -> list[object]:
    """A store without space, first without its file."""
    STATE.mkdir()
    mount("tmpfs", str(STATE), SIZE)
    store = RingIdFile(str(STATE), NodeId(1))
    filler = _fill(STATE)
    try:
        store.store(40)
    except RingIdFileError as error:
        text = str(error)
    before = [text, store.load(), sorted(os.listdir(STATE))]
    filler.unlink()
    store.store(40)
    _fill(STATE)
    store.store(44)
    return [*before, store.load()]


def test_ring_store_when_there_is_no_space_then_only_the_first_sequence_needs_some() -> None:
    text, kept, names, stored = inside(full_store)
    assert "No space left on device; free up space" in text
    assert (kept, names, stored) == (0, ["filler"], 44)


def half_store() -> list[object]:
    """The kernel takes three bytes of a new file and no more."""
    STATE.mkdir()
    store = RingIdFile(str(STATE), NodeId(1))
    resource.setrlimit(resource.RLIMIT_FSIZE, (3, 3))
    try:
        store.store(44)
    except RingIdFileError as error:
        return [str(error), store.load(), os.listdir(STATE)]
    return []


def test_ring_store_when_it_is_written_half_then_not_put_in_place() -> None:
    text, kept, names = inside(half_store)
    assert "cannot store the ring sequence" in text
    assert (kept, names) == (0, [])


CUTS_MAKING = ("open", "pwrite", "fsync", "close", "replace")
CUTS_IN_PLACE = ("open", "pwrite", "fsync", "close")
POWER_CUT = 77


def _store_until(directory: Path, call: str, number: int, *, half: bool) -> None:
    """Store 44 in a process that ends at the `number`th `call`, before or half way through it."""
    genuine = getattr(os, call)
    left = number

    def cut(*given: Any, **how: Any) -> Any:
        nonlocal left
        left -= 1
        if left:
            return genuine(*given, **how)
        if half and call == "pwrite" and not (directory / "ringid_1").exists():
            genuine(given[0], given[1][:3], given[2])
        elif half:  # eight bytes in place lie in one sector, which a disk writes whole or not
            with suppress(OSError):
                genuine(*given, **how)
        os._exit(POWER_CUT)

    setattr(os, call, cut)
    try:
        RingIdFile(str(directory), NodeId(1)).store(44)
    finally:
        os._exit(0)


@pytest.mark.parametrize("half", [False, True])
@pytest.mark.parametrize(
    ("call", "number", "stored"),
    [
        *((call, number, 0) for call in CUTS_MAKING for number in (1, 2)),
        *((call, 1, 40) for call in CUTS_IN_PLACE),
    ],
)
def test_ring_store_when_the_power_is_cut_anywhere_then_old_or_new_and_never_torn(
    tmp_path: Path, call: str, number: int, stored: int, half: bool
) -> None:
    store = RingIdFile(str(tmp_path), NodeId(1))
    if stored:
        store.store(stored)
    child = os.fork()
    if child == 0:
        _store_until(tmp_path, call, number, half=half)
    status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if number == 1:
        assert status == POWER_CUT, "the cut was not made"
    assert store.load() in (stored, 44)
    assert not store.is_corrupt
    store.store(48)
    assert store.load() == 48
    assert os.listdir(tmp_path) == ["ringid_1"]
    store.close()


def test_ring_store_when_the_sequence_leaves_no_next_one_then_damaged(tmp_path: Path) -> None:
    store = RingIdFile(str(tmp_path), NodeId(1))
    store.path.write_bytes(RING_SEQ_LAYOUT.pack(2**64 - 1))
    assert (store.load(), store.is_corrupt) == (0, True)


def lives_killed() -> list[int]:
    """The sequences of one node's rings over lives that were killed at any moment."""
    place = Place("/run/one")
    used: list[int] = []
    for _ in range(8):
        daemon = place.start()
        used += _used(place)
        daemon.send(signal.SIGKILL)
        daemon.wait()
    return used


def test_ring_sequence_when_the_daemon_was_killed_again_and_again_then_it_only_grows() -> None:
    used = inside(lives_killed)
    assert len(used) >= 8
    assert used == sorted(set(used))
