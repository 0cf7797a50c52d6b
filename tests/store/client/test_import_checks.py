"""An import does all that it says and nothing else, and a part never passes for the whole."""

import io
import json
import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from random import Random
from uuid import uuid4

import pytest

import unisono
from tests.store.client.test_transfer import END, HEADER, export, job_lines, load, parse
from tests.store.client.test_transfer import source as source  # noqa: PLC0414  # a fixture
from tests.store.client.test_transfer import store as store  # noqa: PLC0414  # a fixture
from tests.store.client.test_transfer import target as target  # noqa: PLC0414  # a fixture
from tests.store.server.gateway.test_permissions import simulated
from tests.support.cases import fuzzed
from unisono import GiveUp, PermissionDenied, QuotaExceeded, UsageError, admin
from unisono._base.levels import Levels
from unisono._base.limits import MIB
from unisono.blocking import Counter, Dict, Queue, Set
from unisono.contrib._chunks import CHUNK_BYTES, LargeValues
from unisono.store.limits import OPERATION_BYTES_MAX
from unisono.store.wire.export_files import ExportFile
from unisono.store.wire.keys import ExclusiveTtl
from unisono.testing import Store


def key_lines(keys, name="d", value=0, **fields):
    records = ({"object": name, "type": "Dict", "key": x, "value": value, **fields} for x in keys)
    return "".join(f"{json.dumps(each)}\n" for each in records)


def limits_line(name="d", kind="Dict", **limits):
    return json.dumps({"object": name, "type": kind, "limits": limits}) + "\n"


def read_all(cluster):
    """Return what must be equal in a copy, without the export's own code."""
    found = {}
    for each in cluster.admin.objects():
        if each.type_name == "Dict":
            entries = cluster.open(each.name, Dict).entries()
            contents = [(x.key, x.value, x.ttl is not None) for x in entries]
        elif each.type_name == "Queue":
            jobs = cluster.open(each.name, Queue).jobs()
            contents = [(x.idempotency_key, x.key, x.value, x.state, x.priority) for x in jobs]
        elif each.type_name == "Set":
            contents = [*cluster.open(each.name, Set).members()]
        else:
            contents = cluster.open(each.name, Counter).get()
        if contents:
            found[each.name] = contents
    return found


# -- evictions, limits and the quota ---------------------------------------------------------------


@pytest.mark.parametrize("has_limits", [False, True])
def test_an_eviction_is_a_conflict(source, has_limits):
    """The limits come either from the file or from the store."""
    items = source.open("d", Dict)
    items.update(dict.fromkeys(range(10), 0))
    data = key_lines("ab")
    if has_limits:
        items.set_limits(keys_max=10, evict=True)
    else:
        data += limits_line(keys_max=10, evict=True)
    report = source.admin.import_objects(io.BytesIO(data.encode()), dry_run=True)
    assert report[:3] == (2, 0, 1)
    assert "would have 12 keys (maximum 10)" in report.conflicts[0]
    with pytest.raises(UsageError, match="evict keys"):
        load(source, data)
    assert items.count() == 10
    with pytest.raises(QuotaExceeded) if has_limits else ExitStack():
        load(source, data, on_conflict="keep")
    assert len(items.get_many(range(10))) == 10
    assert load(source, data, on_conflict="overwrite")[2] == 1
    assert [key for key, _ in items.items()] == ["a", "b", *range(2, 10)]


def test_new_limits_replace_the_old_before_those_can_evict_or_refuse(source):
    for evicts in False, True:
        source.delete("d")
        source.open("d", Dict).set_limits(keys_max=1, evict=evicts)
        source.open("d", Dict).set("own", 0)
        load(source, key_lines("abc") + limits_line(keys_max=4), on_conflict="overwrite")
        assert source.open("d", Dict).count() == 4


def fill(cluster, random, count):
    """Write random objects of each kind."""
    for number in range(count):
        kind = random.choice((Dict, Dict, Queue, Queue, Set, Counter))
        handle = cluster.open(f"{kind.__name__}/{number % 3}", kind)
        for _ in range(random.choice((1, 5, 40))):
            write(handle, random)


def write(handle, random):
    key = random.choice((random.randrange(40), f"k\0é{random.randrange(40)}"))
    value = "x" * random.choice((0, 10, 300))
    if isinstance(handle, Dict):
        handle.set(key, value, ttl=random.choice((None, 9_000)))
    elif isinstance(handle, Set):
        handle.add(key)
    elif isinstance(handle, Counter):
        handle.add(1)
    else:
        key = random.choice((None, key))
        delay = random.choice((0, 0, 9_000))
        handle.put(value, key=key, replace=key is not None, delay=delay, priority=len(value) % 7)
        if not delay and random.random() < 0.2:
            with suppress(GiveUp), handle.reserve():
                raise GiveUp("no")


def find_least_bytes_max(cluster, data, name, kind):
    """Search for the lowest `bytes_max` that a dry run accepts."""
    low, high = 0, MIB
    while low < high:
        cluster.open(name, kind).set_limits(bytes_max=(middle := (low + high) // 2))
        try:
            load(cluster, data, dry_run=True, on_conflict="overwrite")
            high = middle
        except QuotaExceeded:
            low = middle + 1
    return low


@pytest.mark.parametrize("seed", fuzzed(range(2)))
@pytest.mark.parametrize("kind", [Dict, Queue])
def test_the_checks_predict_a_byte_limit_exactly(source, target, seed, kind):
    random = Random(seed)
    for cluster in source, target:
        for _ in range(30):
            write(cluster.open("x", kind), random)
    if kind is Queue:  # a job that replaces another is counted in full
        target.delete("x")
        target.open("x", Queue).put("own")
    data = export(source)
    handle = target.open("x", kind)
    least = find_least_bytes_max(target, data, "x", kind)
    before = read_all(target)
    handle.set_limits(bytes_max=least - 1)
    with pytest.raises(QuotaExceeded, match="nothing has been written"):
        load(target, data, on_conflict="overwrite")
    assert read_all(target) == before
    handle.set_limits(bytes_max=least)
    load(target, data, on_conflict="overwrite")
    with pytest.raises(QuotaExceeded, match=f" {least + (106 if kind is Dict else 57)} bytes"):
        handle.set("n", 0) if kind is Dict else handle.put(0)


@pytest.mark.parametrize("kind", [Dict, Queue, Set])
def test_the_checks_predict_the_memory_exactly(source, target, kind):
    random = Random(0)
    for _ in range(30):
        write(source.open("x", kind), random)
    records = parse(export(source), "ttl", "delay")
    data = "".join(f"{json.dumps(each)}\n" for each in records)
    load(target, data)
    size = target.admin.quota().used_bytes
    target.delete("x")
    target.open("full", Dict).update({0: bytes(600_000)})
    target.open("full", Dict).update({1: bytes(600_000)})
    target.admin.set_quota(MIB)
    with pytest.raises(QuotaExceeded, match=f"would add {size:,} bytes"):
        load(target, data)


def test_the_quota_refuses_before_the_first_write(source):
    source.admin.set_quota(MIB)
    data = key_lines(range(10), "a") + key_lines(range(15), "b", "x" * 100_000)
    for is_dry_run in True, False:
        with pytest.raises(QuotaExceeded, match="nothing has been written"):
            load(source, data, dry_run=is_dry_run)
    assert not source.admin.objects()


@pytest.mark.parametrize("ttl", [None, 9_000])
def test_a_full_store_fits_into_an_empty_one(source, target, ttl):
    for cluster in source, target:
        cluster.admin.set_quota(MIB)
    with suppress(QuotaExceeded):
        for _ in range(3):
            source.open("a", Queue).put(bytes(70_000))
        # The batch that is refused must be smaller than the room that the assertion allows.
        for first in range(0, 20_000, 20):
            keys = range(first, first + 20)
            source.open("d", Dict).update(dict.fromkeys(keys, "x" * 200))
            source.open("d", Dict).transaction(expire=dict.fromkeys(keys, ttl) if ttl else {})
    assert source.admin.quota().used_bytes > 0.99 * MIB
    load(target, data := export(source))
    assert read_all(target) == read_all(source)
    assert load(target, data, on_conflict="overwrite")[0] == 0


def test_the_largest_element_comes_back(source, target):
    source.open("s", Set).add(element := "x" * (OPERATION_BYTES_MAX - 24))
    assert load(target, data := export(source)) == (1, 0, 0)
    assert load(target, data) == (0, 1, 0)
    assert [*target.open("s", Set).members()] == [element]


# -- exports under load ----------------------------------------------------------------------------


@pytest.mark.parametrize("seed", fuzzed(range(3)))
def test_every_export_imports_into_an_empty_store(source, target, seed, monkeypatch):
    """Writers change the objects between any two pages. Some objects exceed their limits."""
    monkeypatch.setattr("unisono.store.limits.JOB_PAGE_ROWS", 7)
    monkeypatch.setattr("unisono.store.state.tables.KEYS_PER_PAGE_MAX", 7)
    random = Random(seed)
    fill(source, random, 12)
    handles = []
    for each in source.admin.objects():
        kind = {"Dict": Dict, "Queue": Queue, "Set": Set, "Counter": Counter}[each.type_name]
        handles.append(handle := source.open(each.name, kind))
        if kind is Dict:
            handle.set_limits(
                keys_max=random.randint(1, handle.count()), evict=random.random() < 0.7
            )
        elif kind is Queue and random.random() < 0.5:
            handle.set_limits(jobs_max=random.randint(1, 60), retention=9_000)
    load(target, export(source))
    assert read_all(target) == read_all(source)

    class Busy(io.BytesIO):
        def write(self, data):
            for _ in range(6):
                with suppress(QuotaExceeded):
                    write(random.choice(handles), random)
            return super().write(data)

    for each in target.admin.objects():
        target.delete(each.name)
    before = read_all(source)
    source.admin.export_objects(file := Busy(), "", prefix=True)
    after = read_all(source)
    assert load(target, file.getvalue(), dry_run=True) == load(target, file.getvalue())
    copy = read_all(target)
    records = parse(file.getvalue())
    for name, contents in copy.items():
        own = [x for x in records if x["object"] == name and "limits" not in x]
        if name.startswith("Queue"):
            newest = {str(x.get("key", x["id"])): x for x in own if x["state"] != "dead"}
            expected = [x for x in own if x["state"] == "dead" or x in newest.values()]
            assert [x[0] for x in contents] == [x["idempotency_key"] for x in expected]
        elif name.startswith("Dict"):
            assert [x[:2] for x in contents] == [(x["key"], x["value"]) for x in own]
    for name, contents in before.items():
        if name.startswith("Queue"):
            assert all(x in copy[name] for x in contents if x in after.get(name, ()))


def test_the_later_job_of_a_key_wins(target):
    data = job_lines(["first"], id=1, key="k") + job_lines(["last"], id=2, key="k")
    for policy in "fail", "keep", "overwrite":
        target.delete("q")
        report = target.admin.import_objects(io.BytesIO(data.encode()), on_conflict=policy)
        assert (report, report.replaced) == ((1, 0, 0, ()), 1)
        assert [job.value for job in target.open("q", Queue).jobs()] == ["last"]


# -- order -----------------------------------------------------------------------------------------


def test_each_object_takes_few_requests_and_queues_come_last(source, monkeypatch):
    data = "".join(job_lines([n]) + key_lines([n], "a") + key_lines([n], "z") for n in range(100))
    command = source._session.command
    sent = []

    def note(call, name, *arguments, **options):
        sent.append(name)
        return command(call, name, *arguments, **options)

    monkeypatch.setattr(type(source._session), "command", staticmethod(note))
    assert load(source, data) == (300, 0, 0)
    assert sent == ["a", "z", "q"]
    assert [job.value for job in source.open("q", Queue).jobs()] == [*range(100)]


# -- parts of a whole ------------------------------------------------------------------------------


def test_a_damaged_file_is_refused_and_an_edited_one_is_not(source, target):
    source.open("d", Dict).update({n: f"order {n}" for n in range(9)})
    lines = export(source).decode().splitlines(keepends=True)
    edited = [line.replace("order 3", "order 8") for line in lines]
    for damaged, problem in (
        (lines[4:], "it has 6 records, but this line says 9"),
        (lines[:4] + lines[7:], "it has 6 records"),
        (lines[:4] + lines, "cut short"),
        (edited, "do not match the checksum"),
        ([*lines[4:-1], END], "beginning of the export is missing"),
    ):
        with pytest.raises(UsageError, match=problem):
            load(target, "".join(damaged))
    assert not target.admin.objects()
    assert load(target, "".join([HEADER, *lines[1:3], END])) == (2, 0, 0)
    assert load(target, "".join([*edited[:-1], END])) == (7, 2, 0)
    assert load(source, "".join(lines * 2)) == (0, 18, 0)


@pytest.mark.parametrize("name", ["shop/celery/queue/mail", "shop/"])
def test_a_celery_queue_brings_the_chunks_of_its_tasks(store, source, target, name, tmp_path):
    message = Random(0).randbytes(CHUNK_BYTES + 1)
    chunks = LargeValues(source, "shop/celery/messages")
    jobs = source.open("shop/celery/queue/mail", Queue)
    with chunks.attach(message) as finished:
        jobs.put(finished)
    jobs.put(f"{uuid4().hex}/2")  # a worker is about to delete it
    with chunks.attach(message) as uploading:
        jobs.put(uploading)
        data = export(source, name)
        store._member.admin.backup(tmp_path / "backup")
    admin.export_objects(tmp_path / "backup", file := io.BytesIO(), name, prefix=True)
    assert parse(file.getvalue()) == parse(data)
    only_jobs = b"".join(x for x in data.splitlines(keepends=True) if b'"Queue"' in x)
    with pytest.raises(UsageError, match=r"line 1 would be lost.*'shop/celery/messages'"):
        load(target, only_jobs)
    assert load(target, data) == (6, 0, 0)
    copy = LargeValues(target, "shop/celery/messages")
    references = [job.value for job in target.open("shop/celery/queue/mail", Queue).jobs()]
    assert [*map(copy.load, references)] == [message, message]
    assert not any(each.ttl for each in copy.entries.entries())


@simulated
async def test_permissions_must_cover_the_whole_prefix_or_file(site):
    await (await site.owner.open("own/a", unisono.Counter)).add()
    client = site.client.admin
    with pytest.raises(PermissionDenied, match="not read all objects that start with 'public'"):
        await client.export_objects(io.BytesIO(), "public", prefix=True)
    assert await client.export_objects(io.BytesIO(), "public/", prefix=True) == 1
    data = key_lines("a", "own/b") + key_lines("a", "public/b")
    with pytest.raises(PermissionDenied, match="line 2: the client may not write Dict 'public/b'"):
        await client.import_objects(io.BytesIO(data.encode()))
    assert "own/b" not in [each.name for each in await client.objects()]


def test_a_store_at_level_6_takes_what_it_can_hold_and_refuses_the_rest(source, monkeypatch):
    source.open("d", Dict).set("leader", 0, ttl=ExclusiveTtl(1_000))
    source.open("q", Queue).put("job")
    monkeypatch.setattr("unisono.testing.store.LEVELS", Levels(4, 6))
    monkeypatch.setattr("unisono.store.server.member.LEVELS", Levels(4, 6))
    with Store() as old:
        target = old.connect_blocking(timeout=60)
        assert target.admin.store_status().level == 6
        with pytest.raises(UsageError, match="idempotency_key needs format level 7"):
            load(target, export(source))
        assert not target.admin.objects()
        assert load(target, export(source, "d") + job_lines([1], id=2**60).encode()) == (2, 0, 0)
        assert load(source, export(target, "q")) == (1, 0, 0)


STOPPED_EXPORT = """
import os, sys
from unisono.store.wire.export_files import ExportFile
from unisono.store.wire.calls import DumpPage
file = ExportFile(sys.argv[1])
file.write("d", "Dict", DumpPage([["k", b"\\x01", None, 0]] * 1000, None, 1, {}), None)
os.kill(os.getpid(), int(sys.argv[2]))
"""


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_a_stopped_export_leaves_nothing_behind(tmp_path, number):
    command = [sys.executable, "-c", STOPPED_EXPORT, tmp_path / "export", str(number.value)]
    assert subprocess.run(command, check=False, timeout=120).returncode == -number
    assert not [*tmp_path.iterdir()]


def test_a_file_system_without_unnamed_files_gets_the_export_too(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "O_TMPFILE", os.O_DIRECTORY)
    file = ExportFile(path := tmp_path / "export")
    assert not [*tmp_path.iterdir()]
    file.finish()
    file.close()
    assert [*tmp_path.iterdir()] == [path]
    assert (path.stat().st_mode & 0o777, path.read_bytes().count(b"\n")) == (0o600, 2)


# -- time ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_backup", [False, True])
@pytest.mark.parametrize("keep_ttls", [False, True])
def test_the_time_in_an_export_counts(
    store, source, target, tmp_path, monkeypatch, is_backup, keep_ttls
):
    items = source.open("d", Dict)
    items.set("login", 0, ttl=1_000)
    items.set("cart", 0, ttl=5_000)
    items.set("leader", 0, ttl=ExclusiveTtl(1_000))
    items.set("leased", 0, lease=source.grant_lease(1_000))
    for delay in 1_000, 5_000:
        source.open("q", Queue).put(delay, delay=delay)
    file = io.BytesIO(export(source))
    if is_backup:
        store._member.admin.backup(tmp_path / "backup")
        admin.export_objects(tmp_path / "backup", file := io.BytesIO(), "", prefix=True)
        file.seek(0)

    class Later:
        time = staticmethod(lambda: time.time() + 2_000)

    monkeypatch.setattr("unisono.store.client.sync.transfer.time", Later)
    report = target.admin.import_objects(file, keep_ttls=keep_ttls)
    assert (report.new, report.expired) == ((6, 0) if keep_ttls else (5, 1))
    ttls = {each.key: each.ttl for each in target.open("d", Dict).entries()}
    expected = {"login": 1_000, "cart": 5_000} if keep_ttls else {"cart": 3_000}
    assert ttls == pytest.approx(expected | {"leader": 1_000, "leased": 1_000}, abs=200)
    delays = [job.remaining or 0 for job in target.open("q", Queue).jobs()]
    assert delays == pytest.approx([1_000, 5_000] if keep_ttls else [0, 3_000], abs=200)
    assert [x["key"] for x in parse(export(target)) if x.get("exclusive")] == ["leader", "leased"]


def test_jobs_of_the_previous_release_get_one_idempotency_key_in_every_copy(source, target):
    data = HEADER + job_lines(["charge"], id=2**60, created_at=1_800_000_000) + END
    for cluster in source, target:
        load(cluster, data)
    assert read_all(source) == read_all(target)
