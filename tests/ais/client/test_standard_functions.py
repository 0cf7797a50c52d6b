"""Tests for the life cycle, error codes and timers of `unisono.ais.sa`, over real sockets."""

import select
import threading
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.ais.client.threaded import in_thread
from tests.support.cases import in_one_test
from unisono._base.errors import CsError as Error
from unisono._base.ids import SECOND
from unisono.ais import sa
from unisono.ais.limits import (
    AIS_AREA_BYTES_MAX,
    AIS_EVENT_BYTES_MAX,
    AIS_MESSAGE_BYTES_MAX,
    AIS_NOTIFICATIONS_UNREAD_MAX,
)
from unisono.ais.sa import timers
from unisono.ais.sa.service import (
    DISPATCH_ALL,
    DISPATCH_BLOCKING,
    DISPATCH_ONE,
    find_object,
    find_service,
)
from unisono.ais.wire.ckpt import SectionsChanged
from unisono.ais.wire.objects import END, LIMITS, Quota

SERVICES = ("Clm", "Ckpt", "Evt", "Msg", "Lck")
SHORT = SECOND // 50
FUNCTIONS = [name for name in dir(sa) if name.startswith("sa") and not name.endswith("Initialize")]
TABLE = (1, 300, END, 3, 100, 10)
QUEUE = (0, (100,) * 4, 0)
WRONG = (1, 290, END, 3, 100, 10)


@pytest.fixture
def instance(tmp_path: Path) -> Iterator[Path]:
    with in_thread({tmp_path / "n1": (1, 1001)}):
        yield tmp_path / "n1"


def start(service: str, instance: Path, *callbacks: str) -> int:
    ignore = dict.fromkeys(callbacks, lambda *_: None)
    initialize = getattr(sa, f"sa{service}Initialize")
    error, handle, _ = initialize(ignore, ("B", 1, 1), instance=instance)
    assert error == Error.OK
    return int(handle)


def code_of(result: Any) -> Error:
    return Error(result[0] if isinstance(result, tuple) else result)


# -- Life cycle ------------------------------------------------------------------------------------


@in_one_test("service", SERVICES)
def test_handle_is_invalid_after_finalize(instance: Path, service: str) -> None:
    initialize = getattr(sa, f"sa{service}Initialize")
    latest = {"Clm": ("B", 1, 1), "Ckpt": ("B", 2, 2)}.get(service, ("B", 3, 1))
    for version in (("A", 1, 1), ("C", 1, 1), ("B", 0, 1), ("B", latest[1] + 1, 1)):
        assert initialize({}, version) == (Error.VERSION, None, latest)
    error, handle, version = initialize({}, ("B", latest[1], 99), instance=instance)
    assert (error, version) == (Error.OK, latest)
    assert getattr(sa, f"sa{service}Finalize")(handle) == Error.OK
    assert initialize(None, ("B", 1, 9), instance=instance / "x")[0] == Error.LIBRARY
    handle = start(service, instance)
    dispatch, finalize = (getattr(sa, f"sa{service}{name}") for name in ("Dispatch", "Finalize"))
    assert dispatch(handle, 7) == Error.INVALID_PARAM
    assert dispatch(handle, DISPATCH_ONE) == Error.OK
    assert finalize(handle) == Error.OK
    assert finalize(handle) == dispatch(handle, DISPATCH_ALL) == Error.BAD_HANDLE


def test_finalize_from_another_thread_ends_blocking_dispatch(instance: Path) -> None:
    handle = start("Ckpt", instance)
    results: list[Error] = []
    thread = threading.Thread(
        target=lambda: results.append(sa.saCkptDispatch(handle, DISPATCH_BLOCKING))
    )
    thread.start()
    time.sleep(0.01)
    assert sa.saCkptFinalize(handle) == Error.OK
    thread.join()
    assert results in ([Error.OK], [Error.BAD_HANDLE])  # BAD_HANDLE if it had not started


@pytest.mark.long
def test_handles_and_callbacks_survive_daemon_restart(
    tmp_path: Path,
) -> None:
    users = {tmp_path / "n1": (1, 1001), tmp_path / "n2": (2, 1001)}
    calls: list[Any] = []

    def record(*arguments: Any) -> None:
        calls.append(arguments)

    with in_thread(users) as cluster:
        callbacks = {"saCkptTrackCallback": record, "saCkptCheckpointOpenCallback": record}
        error, ckpt, _ = sa.saCkptInitialize(callbacks, instance=tmp_path / "n1")
        error, numbers = sa.saCkptCheckpointOpen(ckpt, "numbers", TABLE, 7, END)
        assert error == Error.OK
        assert sa.saCkptCheckpointTrack(numbers) == Error.OK
        error, descriptor = sa.saCkptSelectionObjectGet(ckpt)
        cluster.drop_requests(1)
        assert sa.saCkptCheckpointOpenAsync(ckpt, 17, "numbers", None, 1) == Error.OK
        cluster.restart(1)
        assert select.select([descriptor], [], [], 60)[0]
        while len(calls) < 2:
            assert sa.saCkptDispatch(ckpt, DISPATCH_ALL) == Error.OK
        assert Counter(calls) == Counter([(17, None, Error.TIMEOUT), (numbers, ())])
        other = start("Ckpt", tmp_path / "n2")
        error, same = sa.saCkptCheckpointOpen(other, "numbers", None, 2, END)
        assert sa.saCkptSectionCreate(same, (b"one", END), b"1")[0] == Error.OK
        assert select.select([descriptor], [], [], 60)[0]
        assert sa.saCkptDispatch(ckpt, DISPATCH_ALL) == Error.OK
        assert calls[2][0] == numbers
        for service in (ckpt, other):
            assert sa.saCkptFinalize(service) == Error.OK


@pytest.mark.long
def test_lock_is_reported_lost_after_daemon_restart(tmp_path: Path) -> None:
    users = {tmp_path / "n1": (1, 1001), tmp_path / "n2": (2, 1001)}
    with in_thread(users) as cluster:
        service = start("Lck", tmp_path / "n1")
        error, resource = sa.saLckResourceOpen(service, "report", 1, END)
        assert error == Error.OK
        _, lock, _ = sa.saLckResourceLock(resource, 2)
        cluster.restart(1)
        assert sa.saLckResourceLock(resource, 2)[0] == Error.LIBRARY
        assert sa.saLckResourceUnlock(lock, END) == Error.NOT_EXIST
        assert sa.saLckResourceLock(resource, 2)[0] == Error.OK
        assert sa.saLckFinalize(service) == Error.OK


@in_one_test("name", FUNCTIONS)
def test_unknown_handle_returns_bad_handle(name: str) -> None:
    count = sa.usage(name).partition(")")[0].count(",")
    assert code_of(getattr(sa, name)(1 << 60, *[0] * count)) == Error.BAD_HANDLE


# -- Error codes -----------------------------------------------------------------------------------

CODES: dict[str, list[tuple[str, tuple[Any, ...], Error]]] = {
    "Ckpt": [
        ("CheckpointOpen", ("$", "x", None, 5, END), Error.INVALID_PARAM),
        ("CheckpointOpen", ("$", "x", TABLE, 1, END), Error.INVALID_PARAM),
        ("CheckpointOpen", ("$", "x", (3, 300, END, 3, 100, 10), 7, END), Error.INVALID_PARAM),
        ("CheckpointOpen", ("$", "x", (1, 301, END, 3, 100, 10), 7, END), Error.INVALID_PARAM),
        ("CheckpointOpen", ("$", "", TABLE, 7, END), Error.INVALID_PARAM),
        ("CheckpointOpen", ("$", "x", None, 0, END), Error.BAD_FLAGS),
        ("CheckpointOpen", ("$", "x", None, 8, END), Error.BAD_FLAGS),
        ("CheckpointOpen", ("$", "x", None, 1, END), Error.NOT_EXIST),
        ("CheckpointOpen", ("$", "x", TABLE, 7, 0), Error.TIMEOUT),
        ("CheckpointOpen", ("$", "open", WRONG, 7, END), Error.EXIST),
        ("CheckpointOpenAsync", ("$", 1, "x", None, 1), Error.INIT),
        ("CheckpointUnlink", ("$", "x"), Error.NOT_EXIST),
        ("CheckpointUnlink", ("$", ""), Error.INVALID_PARAM),
        ("CheckpointRetentionDurationSet", ("$o", -1), Error.INVALID_PARAM),
        ("ActiveReplicaSet", ("$o",), Error.BAD_OPERATION),
        ("SectionCreate", ("$o", (bytes(11), END), b""), Error.INVALID_PARAM),
        ("SectionCreate", ("$o", (b"a", END), bytes(101)), Error.INVALID_PARAM),
        ("SectionCreate", ("$o", (b"a", 1), b""), Error.INVALID_PARAM),
        ("SectionCreate", ("$o", (b"a", END), b"1"), Error.OK),
        ("SectionCreate", ("$o", (b"a", END), b"1"), Error.EXIST),
        ("SectionCreate", ("$o", (b"", END), b"1"), Error.OK),
        ("SectionCreate", ("$o", (b"c", END), b"1"), Error.OK),
        ("SectionCreate", ("$o", (b"d", END), b"1"), Error.NO_SPACE),
        ("SectionDelete", ("$o", b""), Error.INVALID_PARAM),
        ("SectionDelete", ("$o", b"z"), Error.NOT_EXIST),
        ("SectionExpirationTimeSet", ("$o", b"", END), Error.INVALID_PARAM),
        ("SectionExpirationTimeSet", ("$o", b"z", END), Error.NOT_EXIST),
        ("SectionIterationInitialize", ("$o", 9, 0), Error.INVALID_PARAM),
        ("CheckpointWrite", ("$o", []), Error.INVALID_PARAM),
        ("CheckpointWrite", ("$o", [(b"a", b"", 0)]), Error.INVALID_PARAM),
        ("CheckpointWrite", ("$o", [(b"z", b"1", 0)]), Error.NOT_EXIST),
        ("SectionOverwrite", ("$o", b"a", bytes(101)), Error.INVALID_PARAM),
        ("SectionOverwrite", ("$o", b"z", b""), Error.NOT_EXIST),
        ("CheckpointRead", ("$o", [(b"a", 5, 1)]), Error.INVALID_PARAM),
        ("CheckpointRead", ("$o", [(b"a", 0, 101)]), Error.INVALID_PARAM),
        ("CheckpointRead", ("$o", [(b"a", 0, 100)]), Error.OK),
        ("CheckpointRead", ("$o", [(b"z",)]), Error.NOT_EXIST),
        ("CheckpointSynchronize", ("$o", END), Error.BAD_OPERATION),
        ("CheckpointSynchronizeAsync", ("$o", 1), Error.INIT),
        ("CheckpointTrack", ("$o",), Error.OK),
        ("CheckpointTrackStop", ("$o",), Error.OK),
        ("SectionIdFree", ("$o", b"a"), Error.OK),
        ("IOVectorElementDataFree", ("$", b"a"), Error.OK),
        ("CheckpointUnlink", ("$", "open"), Error.OK),
        ("CheckpointRetentionDurationSet", ("$o", 1), Error.BAD_OPERATION),
        ("CheckpointClose", ("$o",), Error.OK),
        ("CheckpointStatusGet", ("$o",), Error.BAD_HANDLE),
    ],
    "Evt": [
        ("ChannelOpen", ("$", "x", 0, END), Error.BAD_FLAGS),
        ("ChannelOpen", ("$", "x", 8, END), Error.BAD_FLAGS),
        ("ChannelOpen", ("$", "", 7, END), Error.INVALID_PARAM),
        ("ChannelOpen", ("$", "x", 3, END), Error.NOT_EXIST),
        ("ChannelOpen", ("$", "x", 7, 0), Error.TIMEOUT),
        ("ChannelOpenAsync", ("$", 1, "x", 7), Error.INIT),
        ("ChannelUnlink", ("$", "x"), Error.NOT_EXIST),
        ("EventAttributesSet", ("$e", (b"a",), 4, 0), Error.INVALID_PARAM),
        ("EventAttributesSet", ("$e", (b"a",), 0, 0, b""), Error.INVALID_PARAM),
        ("EventPublish", ("$e", b""), Error.INVALID_PARAM),
        ("EventAttributesSet", ("$e", (b"a",), 0, 0), Error.OK),
        ("EventPublish", ("$e", bytes(AIS_EVENT_BYTES_MAX + 1)), Error.TOO_BIG),
        ("EventDataGet", ("$e",), Error.BAD_HANDLE),
        ("EventSenderGet", ("$e",), Error.BAD_HANDLE),
        ("EventPatternFree", ("$e", ()), Error.OK),
        ("EventSubscribe", ("$o", [(4, b"")], 1), Error.INIT),
        ("EventUnsubscribe", ("$o", 1), Error.NOT_EXIST),
        ("EventRetentionTimeClear", ("$o", 1_000), Error.INVALID_PARAM),
        ("EventRetentionTimeClear", ("$o", 5_000), Error.NOT_EXIST),
        ("LimitGet", ("$", 6), Error.INVALID_PARAM),
        ("ChannelUnlink", ("$", "open"), Error.OK),
        ("ChannelClose", ("$o",), Error.OK),
        ("EventPublish", ("$e", b""), Error.BAD_HANDLE),
        ("EventFree", ("$e",), Error.BAD_HANDLE),
    ],
    "Msg": [
        ("QueueOpen", ("$", "x", None, 1, END), Error.INVALID_PARAM),
        ("QueueOpen", ("$", "x", QUEUE, 0, END), Error.INVALID_PARAM),
        ("QueueOpen", ("$", "x", QUEUE, 9, END), Error.BAD_FLAGS),
        ("QueueOpen", ("$", "x", (64, (100,) * 4, 0), 1, END), Error.BAD_FLAGS),
        ("QueueOpen", ("$", "x", QUEUE, 3, END), Error.INIT),
        ("QueueOpen", ("$", "x", None, 0, END), Error.NOT_EXIST),
        ("QueueOpen", ("$", "x", QUEUE, 1, 0), Error.TIMEOUT),
        ("QueueOpen", ("$", "x", (0, (AIS_AREA_BYTES_MAX + 1,) * 4, 0), 1, END), Error.TOO_BIG),
        ("QueueOpen", ("$", "open", None, 0, END), Error.BUSY),
        ("QueueOpen", ("$", "open", (1, (100,) * 4, 0), 1, END), Error.EXIST),
        ("QueueOpenAsync", ("$", 1, "x", None, 0), Error.INIT),
        ("QueueStatusGet", ("$", "x"), Error.NOT_EXIST),
        ("QueueRetentionTimeSet", ("$o", -1), Error.INVALID_PARAM),
        ("QueueCapacityThresholdsSet", ("$o", (1,) * 4, (2,) * 4), Error.INVALID_PARAM),
        ("QueueUnlink", ("$", "x"), Error.NOT_EXIST),
        ("QueueGroupCreate", ("$", "g", 9), Error.INVALID_PARAM),
        ("QueueGroupCreate", ("$", "open", 1), Error.EXIST),
        ("QueueGroupCreate", ("$", "g", 1), Error.OK),
        ("MessageSend", ("$", "g", sa.message(b""), END), Error.QUEUE_NOT_AVAILABLE),
        ("QueueGroupInsert", ("$", "g", "x"), Error.NOT_EXIST),
        ("QueueGroupInsert", ("$", "x", "open"), Error.NOT_EXIST),
        ("QueueGroupInsert", ("$", "g", "open"), Error.OK),
        ("QueueGroupInsert", ("$", "g", "open"), Error.EXIST),
        ("QueueGroupTrack", ("$", "g", 1), Error.INIT),
        ("QueueGroupTrack", ("$", "x", 4), Error.INIT),
        ("QueueGroupTrack", ("$", "g", 1, 0), Error.INVALID_PARAM),
        ("QueueGroupTrack", ("$", "g", 1, 1), Error.OK),
        ("QueueGroupTrackStop", ("$", "g"), Error.NOT_EXIST),
        ("QueueGroupNotificationFree", ("$", ()), Error.OK),
        ("QueueGroupRemove", ("$", "g", "open"), Error.OK),
        ("QueueGroupRemove", ("$", "g", "open"), Error.NOT_EXIST),
        ("QueueGroupDelete", ("$", "g"), Error.OK),
        ("QueueGroupDelete", ("$", "g"), Error.NOT_EXIST),
        ("MessageSend", ("$", "x", sa.message(b""), END), Error.NOT_EXIST),
        ("MessageSend", ("$", "open", sa.message(b"", priority=4), END), Error.INVALID_PARAM),
        ("MessageSend", ("$", "open", sa.message(b""), 0), Error.TIMEOUT),
        ("MessageSend", ("$", "open", sa.message(bytes(101)), END), Error.QUEUE_FULL),
        (
            "MessageSend",
            ("$", "open", sa.message(bytes(AIS_MESSAGE_BYTES_MAX + 1)), END),
            Error.TOO_BIG,
        ),
        ("MessageSend", ("$", "open", sa.message(bytes(100)), END), Error.OK),
        ("MessageSend", ("$", "open", sa.message(b"1"), END), Error.QUEUE_FULL),
        ("MessageSendAsync", ("$", 1, "open", sa.message(b"1")), Error.INIT),
        ("MessageGet", ("$o", 99, 0), Error.NO_SPACE),
        ("MessageGet", ("$o", 100, 0), Error.OK),
        ("MessageGet", ("$o", 100, 0), Error.TIMEOUT),
        ("MessageCancel", ("$o",), Error.NOT_EXIST),
        ("MessageReply", ("$", sa.message(b""), 0, END), Error.INVALID_PARAM),
        ("MessageReply", ("$", sa.message(b""), 1, END), Error.NOT_EXIST),
        ("MessageReplyAsync", ("$", 1, sa.message(b""), 1, 0), Error.NOT_EXIST),
        ("MessageReplyAsync", ("$", 1, sa.message(b""), 1, 2), Error.BAD_FLAGS),
        ("MessageReplyAsync", ("$", 1, sa.message(b""), 0), Error.INIT),
        ("MessageDataFree", ("$", b""), Error.OK),
        ("LimitGet", ("$", 0), Error.INVALID_PARAM),
        ("QueueUnlink", ("$", "open"), Error.OK),
        ("QueueRetentionTimeSet", ("$o", 1), Error.BAD_OPERATION),
        ("QueueClose", ("$o",), Error.OK),
    ],
    "Lck": [
        ("ResourceOpen", ("$", "x", 0, END), Error.NOT_EXIST),
        ("ResourceOpen", ("$", "x", 2, END), Error.BAD_FLAGS),
        ("ResourceOpen", ("$", "", 1, END), Error.INVALID_PARAM),
        ("ResourceOpen", ("$", "x", 1, 0), Error.TIMEOUT),
        ("ResourceOpenAsync", ("$", 1, "x", 1), Error.INIT),
        ("ResourceLock", ("$o", 3), Error.INVALID_PARAM),
        ("ResourceLock", ("$o", 1, 4), Error.BAD_FLAGS),
        ("ResourceLock", ("$o", 1, 0, 0, 0), Error.TIMEOUT),
        ("ResourceLockAsync", ("$o", 1, 0, 1), Error.INIT),
        ("LockPurge", ("$o",), Error.OK),
        ("LimitGet", ("$", 2), Error.INVALID_PARAM),
        ("ResourceClose", ("$o",), Error.OK),
        ("LockPurge", ("$o",), Error.BAD_HANDLE),
    ],
}
"""The function, arguments and expected code of each call, by service.

`$` stands for the service handle, `$o` for an object handle and `$e` for an event handle.
"""


@pytest.mark.long
@in_one_test("service", CODES)
def test_invalid_calls_return_standard_error_codes(instance: Path, service: str) -> None:
    handle = start(service, instance)
    opening = {
        "Ckpt": lambda: sa.saCkptCheckpointOpen(handle, "open", TABLE, 7, END),
        "Evt": lambda: sa.saEvtChannelOpen(handle, "open", 7, END),
        "Msg": lambda: sa.saMsgQueueOpen(handle, "open", QUEUE, 1, END),
        "Lck": lambda: sa.saLckResourceOpen(handle, "open", 1, END),
    }
    handles = {"$": handle, "$o": opening[service]()[1]}
    if service == "Evt":
        handles["$e"] = sa.saEvtEventAllocate(handles["$o"])[1]
    for name, (first, *arguments), code in CODES[service]:
        result = getattr(sa, f"sa{service}{name}")(handles[first], *arguments)
        assert (name, arguments, code_of(result)) == (name, arguments, code)
    assert getattr(sa, f"sa{service}Finalize")(handle) == Error.OK


def test_channel_enforces_its_open_flags(instance: Path) -> None:
    evt = start("Evt", instance, "saEvtEventDeliverCallback")
    publishing, subscribing = (sa.saEvtChannelOpen(evt, "x", 4 | item, END)[1] for item in (1, 2))
    assert sa.saEvtEventSubscribe(publishing, [(4, b"")], 1) == Error.ACCESS
    assert sa.saEvtEventSubscribe(subscribing, [], 1) == Error.INVALID_PARAM
    assert sa.saEvtEventSubscribe(subscribing, [(5, b"")], 1) == Error.INVALID_PARAM
    event = sa.saEvtEventAllocate(subscribing)[1]
    assert sa.saEvtEventAttributesSet(event, (b"a",), 0, 0) == Error.OK
    assert sa.saEvtEventPublish(event) == (Error.ACCESS, None)
    assert sa.saEvtFinalize(evt) == Error.OK


# -- Limits ----------------------------------------------------------------------------------------


def test_limit_queries_return_cluster_limits(instance: Path) -> None:
    evt, msg, lck = (start(service, instance) for service in ("Evt", "Msg", "Lck"))
    objects = LIMITS[Quota.OBJECTS].total
    assert [sa.saEvtLimitGet(evt, number)[1] for number in (1, 2, 4)] == [objects, 65_536, 10]
    assert sa.saMsgLimitGet(msg, sa.SA_MSG_MAX_MESSAGE_SIZE_ID) == (Error.OK, AIS_MESSAGE_BYTES_MAX)
    assert sa.saMsgLimitGet(msg, sa.SA_MSG_MAX_NUM_QUEUES_ID) == (Error.OK, objects)
    assert sa.saLckLimitGet(lck, 1) == (Error.OK, LIMITS[Quota.LOCKS].total)
    assert sa.saLckOptionCheck(lck) == (Error.OK, 3)
    assert sa.saMsgMetadataSizeGet(msg) == (Error.OK, 0)
    queue = sa.saMsgQueueOpen(msg, "q", QUEUE, 1, END)[1]
    full, free = (90, 80, 70, 60), (9, 8, 7, 6)
    assert sa.saMsgQueueCapacityThresholdsSet(queue, full, free) == Error.OK
    assert sa.saMsgQueueCapacityThresholdsGet(queue) == (Error.OK, full, free)
    for service, handle in (("Evt", evt), ("Msg", msg), ("Lck", lck)):
        assert getattr(sa, f"sa{service}Finalize")(handle) == Error.OK


# -- TMR -------------------------------------------------------------------------------------------


def test_tmr_1_timer_life_cycle() -> None:
    calls: list[tuple[Any, ...]] = []
    callbacks = {"saTmrTimerExpiredCallback": lambda *arguments: calls.append(arguments)}
    assert sa.saTmrInitialize(callbacks, ("B", 1, 1))[0] == Error.VERSION
    error, tmr, _ = sa.saTmrInitialize(callbacks, ("A", 1, 1))
    error, once, _ = sa.saTmrTimerStart(tmr, (2, SHORT // 10, 0), "once")
    assert error == Error.OK
    assert sa.saTmrPeriodicTimerSkip(tmr, once) == Error.NOT_EXIST
    descriptor = sa.saTmrSelectionObjectGet(tmr)[1]
    assert select.select([descriptor], [], [], 60)[0]
    assert sa.saTmrDispatch(tmr, DISPATCH_ALL) == Error.OK
    assert calls == [(once, "once", 1)]
    assert sa.saTmrTimerCancel(tmr, once) == (Error.NOT_EXIST, None)
    _, slow, _ = sa.saTmrTimerStart(tmr, (2, 60 * SECOND, SHORT // 10), "again")
    assert sa.saTmrTimerAttributesGet(tmr, slow) == (Error.OK, (2, 60 * SECOND, SHORT // 10))
    assert 0 < sa.saTmrTimerRemainingTimeGet(tmr, slow)[1] <= 60 * SECOND
    assert sa.saTmrTimerReschedule(tmr, slow, (2, 1, 0)) == (Error.INVALID_PARAM, None)
    assert sa.saTmrTimerReschedule(tmr, slow, (2, 1, SHORT // 10))[0] == Error.OK
    while len(calls) < 4:
        assert select.select([descriptor], [], [], 60)[0]
        assert sa.saTmrDispatch(tmr, DISPATCH_ONE) == Error.OK
    counts = [item[2] for item in calls[1:]]
    assert counts == sorted(set(counts))
    assert sa.saTmrTimerCancel(tmr, slow) == (Error.OK, "again")
    assert sa.saTmrTimerStart(tmr, (1, time.time_ns(), 0), "now")[0] == Error.OK
    assert sa.saTmrFinalize(tmr) == Error.OK
    assert sa.saTmrFinalize(tmr) == Error.BAD_HANDLE


def test_absolute_timer_follows_wall_clock_step(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    hour, wall = 3_600 * SECOND, [1_000 * SECOND]
    monkeypatch.setattr(timers, "WALL_CLOCK_POLL_SECONDS", 0.01)
    monkeypatch.setattr(timers, "wall_time", lambda: wall[0])
    error, tmr, _ = sa.saTmrInitialize({"saTmrTimerExpiredCallback": print})
    error, _, _ = sa.saTmrTimerStart(tmr, (timers.ABSOLUTE, wall[0] + hour, 0), None)
    assert error == Error.OK
    error, descriptor = sa.saTmrSelectionObjectGet(tmr)
    assert select.select([descriptor], [], [], 0)[0] == []
    wall[0] += 2 * hour
    assert select.select([descriptor], [], [], 30)[0] == [descriptor]
    assert sa.saTmrFinalize(tmr) == Error.OK


def test_dispatch_overflow_merges_notifications(
    instance: Path,
) -> None:
    calls: list[tuple[bytes, ...]] = []
    callbacks = {"saCkptTrackCallback": lambda _checkpoint, sections: calls.append(sections)}
    error, handle, _ = sa.saCkptInitialize(callbacks, instance=instance)
    assert error == Error.OK
    notices = find_service(handle, "Ckpt").connection.core.catch_all
    assert notices is not None
    opened = find_object(sa.saCkptCheckpointOpen(handle, "x", TABLE, 7, END)[1], "Ckpt")
    for number in range(AIS_NOTIFICATIONS_UNREAD_MAX + 5):
        notices.put(SectionsChanged(opened.number, (b"%d" % number,)))
    for _ in range(2):
        assert sa.saCkptDispatch(handle, DISPATCH_ALL) == Error.OK
    assert len(calls) == AIS_NOTIFICATIONS_UNREAD_MAX + 1
    assert (calls[0], calls[-1]) == ((b"0",), ())
    assert sa.saCkptFinalize(handle) == Error.OK
