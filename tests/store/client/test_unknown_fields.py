"""An older program changes records to which a newer one has added fields."""

import asyncio
import copy
import dataclasses
import gc
import inspect
import pickle
import sys
import weakref
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple, TypedDict

import attrs
import msgspec
import pydantic
import pytest

import unisono
from unisono import UsageError
from unisono.blocking import Dict, Put, Queue
from unisono.store.client.recent_reads import RECENT_READS
from unisono.store.wire.calls import DictCalls
from unisono.testing import Store


@dataclass
class Line:
    sku: str
    count: int = 1


@dataclass
class Order:
    customer: str
    is_paid: bool = False
    lines: list[Line] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Visits:
    count: int


TEA = {"sku": "tea", "count": 1, "gift": "for Bob"}
MILK = {"sku": "milk", "count": 1, "gift": None}
ORDER = {"customer": "ann", "is_paid": False, "lines": [TEA, MILK], "ship_to": "the office"}
PAID = ORDER | {"is_paid": True}


@pytest.fixture
def store():
    with Store() as store:
        yield store


@pytest.fixture
def cluster(store):
    with store.connect_blocking(timeout=60) as cluster:
        yield cluster
    gc.collect(1)


def open_both(cluster, kind, stored):
    plain = cluster.open("d", Dict)
    plain.set("k", stored)
    return plain, cluster.open("d", Dict[str, kind])


def change(cluster, kind, stored, edit):
    plain, typed = open_both(cluster, kind, stored)
    cluster.transact(lambda tx: tx.set(typed, "k", edit(tx.get(typed, "k"))))
    return plain.get("k")


def pay(order):
    return dataclasses.replace(order, is_paid=True)


def write_with_requirement(cluster, typed, entry, value):
    with cluster.transaction() as tx:
        tx.set(typed, "k", value)
        tx.require(typed, "k", entry.revision)


CONDITIONAL_WRITES = {
    "set": lambda _, typed, entry, value: typed.set("k", value, if_revision=entry.revision),
    "short": lambda _, typed, entry, value: typed.transaction(
        require={"k": entry.revision}, put={"k": Put(value, ttl=500)}
    ),
    "require": write_with_requirement,
}


@pytest.mark.parametrize("write", CONDITIONAL_WRITES.values(), ids=CONDITIONAL_WRITES)
@pytest.mark.parametrize("is_read_here", [True, False])
def test_a_write_that_requires_a_revision_keeps_them(cluster, write, is_read_here):
    plain, typed = open_both(cluster, Order, ORDER)
    if is_read_here:
        entry = typed.entry("k")
        value = pay(entry.value)
    else:  # as from a form, whose revision another process has read
        entry = plain.entry("k")
        value = Order("ann", True, [Line("tea"), Line("milk")])
    write(cluster, typed, entry, value)
    assert plain.get("k") == PAID


async def test_asyncio_keeps_them_too(store):
    async with store.connect(timeout=60) as cluster:
        plain = await cluster.open("async", unisono.Dict)
        typed = await cluster.open("async", unisono.Dict[int, Order])
        await plain.update(dict.fromkeys(range(3), ORDER))
        entries = [each async for each in typed.entries()]
        writes = [typed.set(x.key, pay(x.value), if_revision=x.revision) for x in entries[:2]]
        assert all(await asyncio.gather(*writes))
        assert await typed.set(0, Order("late"), if_revision=entries[0].revision) is None
        async with cluster.transaction() as tx:
            tx.set(typed, 2, pay(await tx.get(typed, 2)))
        assert [value async for _, value in plain.items()] == [PAID] * 3


def test_a_plain_set_and_a_deletion_remove_them(cluster):
    plain, typed = open_both(cluster, Visits, {"count": 1, "is_banned": True})
    typed.set("k", typed.get("k"))
    assert plain.get("k") == {"count": 1}
    plain.set("k", {"count": 1, "is_banned": True})
    with cluster.transaction() as tx:
        value = tx.get(typed, "k")
        tx.delete(typed, "k")
        tx.set(typed, "k", value)
    assert plain.get("k") == {"count": 1}


def test_values_without_them_take_no_further_request(cluster, monkeypatch):
    _, typed = open_both(cluster, Visits, {"count": 1})
    reads = []
    read = type(cluster._session).read
    monkeypatch.setattr(
        type(cluster._session), "read", lambda *x, **y: reads.append(x[1]) or read(*x, **y)
    )
    revision = typed.entry("k").revision
    for count in range(3):
        revision = typed.set("k", Visits(count), if_revision=revision)
    cluster.transact(lambda tx: tx.set(typed, "k", tx.get(typed, "k")))
    assert reads.count(DictCalls.entry) == 2


def test_a_transaction_reads_its_own_write_and_writes_again(cluster):
    plain, typed = open_both(cluster, Visits, {"count": 1, "is_banned": True})
    with cluster.transaction() as tx:
        for _ in range(3):
            tx.set(typed, "k", Visits(tx.get(typed, "k").count + 1))
    assert plain.get("k") == {"count": 4, "is_banned": True}


def test_elements_take_them_along_and_new_ones_get_none(cluster):
    def edit(order):
        tea, milk = order.lines
        order.lines = [Line("rice"), milk, dataclasses.replace(tea, count=2)]
        return order

    lines = change(cluster, Order, ORDER, edit)["lines"]
    assert lines == [{"sku": "rice", "count": 1}, MILK, TEA | {"count": 2}]
    shorter = change(
        cluster, Order, ORDER, lambda x: Order("ann", False, copy.deepcopy(x.lines[1:]))
    )
    assert shorter == ORDER | {"lines": [MILK]}


def test_they_follow_an_element_that_a_validator_moves(cluster):
    @dataclass
    class Sorted:
        lines: list[Line]

        def __post_init__(self):
            self.lines.sort(key=lambda line: line.sku)

    def edit(value):
        value.lines[0].sku = "zest"
        return value

    found = change(cluster, Sorted, {"lines": [MILK, TEA]}, edit)
    assert found == {"lines": [TEA, MILK | {"sku": "zest"}]}


def test_a_write_that_cannot_be_matched_raises(cluster):
    stored = [{"count": 1, "x": "one"}, {"count": 2, "x": "two"}]
    with pytest.raises(UsageError, match=r"Visits was read with fields .*'x'.* in place"):
        change(cluster, list[Visits], stored, lambda x: [x[0], Visits(3)])
    assert cluster.open("d", Dict).get("k") == stored
    twins = [{"count": 1, "x": "one"}, {"count": 1, "x": "two"}]
    with pytest.raises(UsageError, match="unclear"):
        change(cluster, list[Visits], twins, lambda _: [Visits(1)])
    with pytest.raises(UsageError, match="unclear"):
        change(cluster, set[Visits], twins, lambda x: x)


def test_a_record_takes_them_to_another_key_but_one_field_does_not(cluster):
    plain, typed = open_both(cluster, Order, ORDER)
    plain.set("bob", {"customer": "bob", "is_paid": False, "lines": []})
    with cluster.transaction() as tx:
        order = tx.get(typed, "k")
        tx.set(typed, "archive", pay(order))
        tx.set(typed, "new", Order("carol"))
        tx.set(typed, "bob", dataclasses.replace(tx.get(typed, "bob"), lines=order.lines))
    assert plain.get("archive") == PAID
    assert plain.get("new") == {"customer": "carol", "is_paid": False, "lines": []}
    assert plain.get("bob") == {"customer": "bob", "is_paid": False, "lines": [TEA, MILK]}
    with pytest.raises(UsageError, match="unclear"):
        typed.set("dave", Order("dave", lines=order.lines), if_revision=0)


def test_jobs_pass_them_on(cluster):
    @dataclass
    class Envelope:
        order: Order

    cluster.open("in", Queue).put(ORDER)
    out = cluster.open("out", Queue[Order])
    with cluster.open("in", Queue[Order]).reserve() as job:
        out.put(job.value)
        out.put(pay(job.value))
        cluster.open("out", Queue[Envelope]).put(Envelope(job.value))
        out.put(Order("bob", True, [Line("rice", 2)]))
        cluster.open("out", Queue).put(dataclasses.asdict(Order("bob", True, [Line("rice", 2)])))
        cluster.transact(lambda tx: tx.put(out, pay(job.value)))
    _, typed = open_both(cluster, Order, ORDER)
    out.put(pay(typed.get("k")))
    fresh = {"customer": "bob", "is_paid": True, "lines": [{"sku": "rice", "count": 2}]}
    found = [job.value for job in cluster.open("out", Queue).jobs()]
    assert found == [ORDER, PAID, {"order": ORDER}, fresh, fresh, PAID, PAID]


class Tally(msgspec.Struct):
    count: int


def test_a_struct_that_may_be_a_copy_raises_only_while_the_original_is_there(cluster):
    stored = {"count": 1, "trace": "abc"}
    _, typed = open_both(cluster, Tally, stored)
    jobs = cluster.open("q", Queue[Tally])
    with pytest.raises(UsageError, match="'trace'"):
        cluster.transact(lambda tx: tx.put(jobs, Tally(tx.get(typed, "k").count + 1)))
    held = typed.get("k")
    with pytest.raises(UsageError, match="'trace'"):
        jobs.put(msgspec.structs.replace(held, count=2))
    with pytest.raises(UsageError, match="'trace'"):
        typed.set("other", msgspec.structs.replace(held, count=2), if_revision=0)
    del held
    job = jobs.get(cluster.open("q", Queue).put(stored))
    with pytest.raises(UsageError, match="'trace'"):
        jobs.put(msgspec.structs.replace(job.value, count=2))
    del job
    gc.collect()
    assert jobs.put(Tally(2))


@pytest.mark.parametrize("kind", [Visits, Tally])
def test_a_record_that_may_replace_a_deleted_one_raises(cluster, kind):
    _, typed = open_both(cluster, kind, {"count": 1, "trace": "abc"})

    def move(tx):
        tx.set(typed, "other", kind(tx.get(typed, "k").count + 1))
        tx.delete(typed, "k")

    with pytest.raises(UsageError, match="'trace'"):
        cluster.transact(move)


@dataclass
class Page:
    url: str
    depth: int


@dataclass(frozen=True, slots=True)
class SlottedPage:
    url: str
    depth: int


@attrs.define
class AttrsPage:
    url: str
    depth: int


class ModelPage(pydantic.BaseModel):
    url: str
    depth: int


class DictPage(TypedDict):
    url: str
    depth: int


class StructPage(msgspec.Struct):
    url: str
    depth: int


PAGE = {"url": "/home", "depth": 1, "tenant": "shop"}
NEXT = {"url": "/next", "depth": 2}


def assign(page):
    for name, value in NEXT.items():
        object.__setattr__(page, name, value)
    return page


def follow(page):
    return msgspec.structs.replace(page, **NEXT)


COPIES = {
    "replace": (Page, lambda x: dataclasses.replace(x, **NEXT)),
    "twice": (Page, lambda x: dataclasses.replace(dataclasses.replace(x, url="/next"), depth=2)),
    "copy": (Page, lambda x: assign(copy.copy(x))),
    "slots": (SlottedPage, lambda x: dataclasses.replace(x, **NEXT)),
    "deepcopy": (SlottedPage, lambda x: assign(copy.deepcopy(x))),
    "evolve": (AttrsPage, lambda x: attrs.evolve(x, **NEXT)),
    "model_copy": (ModelPage, lambda x: x.model_copy(update=NEXT)),
    "deep model_copy": (ModelPage, lambda x: x.model_copy(update=NEXT, deep=True)),
    "union": (DictPage, lambda x: x | NEXT),
    "unpacking": (DictPage, lambda x: {**x, **NEXT}),
    "deep dict": (DictPage, lambda x: copy.deepcopy(x) | NEXT),
}
"""Each changes every field, so the copy has no object in common with its original."""
if sys.version_info >= (3, 13):
    COPIES["copy.replace"] = Page, lambda x: copy.replace(x, **NEXT)
WAYS = "dropped", "other thread", "other key", "created", "moved", "handler", "handler's key"


def write_derived(cluster, kind, derive, way):
    """Read `PAGE`, write what `derive` makes of it somewhere else, and return what is stored."""
    plain, typed = open_both(cluster, kind, PAGE)
    jobs = cluster.open("q", Queue[kind])
    untyped_jobs = cluster.open("q", Queue)
    plain.delete("other")
    untyped_jobs.purge()
    if way == "dropped":
        value = derive(typed.get("k"))
        RECENT_READS.sweep()
        jobs.put(value)
    elif way == "other thread":
        with ThreadPoolExecutor(1) as other:
            held = other.submit(typed.get, "k").result()
        jobs.put(derive(held))
    elif way == "created":
        held = typed.get("k")
        typed.set("other", derive(held), if_revision=0)
    elif way in ("other key", "moved"):
        with cluster.transaction() as tx:
            tx.set(typed, "other", derive(tx.get(typed, "k")))
            if way == "moved":
                tx.delete(typed, "k")
    else:
        cluster.open("in", Queue).put(PAGE)
        with cluster.open("in", Queue[kind]).reserve() as job:
            if way == "handler":
                jobs.put(derive(job.value))
            else:
                cluster.transact(lambda tx: tx.set(typed, "other", derive(job.value)))
    return plain.get("other") or next(iter(untyped_jobs.jobs())).value


@pytest.mark.parametrize("way", WAYS)
def test_a_copy_without_a_shared_object_keeps_them(cluster, way):
    for name, (kind, derive) in COPIES.items():
        assert write_derived(cluster, kind, derive, way) == PAGE | NEXT, name


@pytest.mark.parametrize("way", [each for each in WAYS if each != "moved"])
def test_a_new_record_beside_one_that_has_them_neither_raises_nor_gets_them(cluster, way):
    for kind in Page, SlottedPage, AttrsPage, ModelPage, DictPage:
        assert write_derived(cluster, kind, lambda _, kind=kind: kind(**NEXT), way) == NEXT, kind


def test_an_equal_record_under_another_key_gets_none(cluster):
    plain, typed = open_both(cluster, Visits, {"count": 1, "is_banned": True})
    with cluster.transaction() as tx:
        assert tx.get(typed, "k") == Visits(1)
        tx.set(typed, "other", Visits(1))
    assert plain.get("other") == {"count": 1}


UNSEEN = pytest.mark.xfail(
    strict=True, raises=AssertionError, reason="a Struct's copy cannot be told from a new one"
)


@pytest.mark.parametrize(
    "way", [pytest.param(x, marks=UNSEEN if x in WAYS[:2] else ()) for x in WAYS]
)
def test_a_copy_of_a_struct_keeps_them_or_raises(cluster, way):
    try:
        written = write_derived(cluster, StructPage, follow, way)
    except UsageError as error:
        written = str(error)
    assert "tenant" in written


def test_copying_a_struct_leaves_no_more_trace_than_creating_one():
    """No rule can keep the fields in the first program, and let the second write without them."""

    def observe(derive):
        page = StructPage("/home", 1)
        calls = []
        counts = [*map(sys.getrefcount, (page, page.url))]
        sys.setprofile(lambda frame, event, _: event == "call" and calls.append(frame.f_code))
        try:
            result = derive(page)
        finally:
            sys.setprofile(None)
        assert calls == [derive.__code__], "no Python code has run that could take note"
        assert [*map(sys.getrefcount, (page, page.url))] == counts
        return type(result), [*map(id, gc.get_referents(result))], page

    assert observe(follow) == observe(lambda _: StructPage(**NEXT))


def test_a_class_whose_copies_are_watched_behaves_as_before(cluster):
    created = []

    @dataclass
    class Counted:
        url: str
        depth: int = 0

        def __new__(cls, *arguments, **options):
            created.append((arguments, options))
            return super().__new__(cls)

    @dataclass
    class Child(Page):
        size: int = 0

    for kind in Counted, Child, SlottedPage, AttrsPage, ModelPage:
        signature = inspect.signature(kind)
        _, typed = open_both(cluster, kind, PAGE)
        page = typed.get("k")
        assert type(page) is kind and page == kind(url="/home", depth=1) == copy.copy(page)
        assert inspect.signature(kind) == signature
        with pytest.raises((TypeError, pydantic.ValidationError), match="url"):
            kind()
    assert ((), {"url": "/home", "depth": 1}) in created
    page = open_both(cluster, Page, PAGE)[1].get("k")
    assert pickle.loads(pickle.dumps(page)) == page  # noqa: S301  # it is our own
    assert vars(page) == {"url": "/home", "depth": 1}


def test_a_class_whose_copies_cannot_be_watched_raises(cluster):
    class Sealed(type):
        def __setattr__(cls, name, value):
            if name == "__new__":
                raise AttributeError(name)
            super().__setattr__(name, value)

    class Called(type):
        def __call__(cls, *arguments, **options):
            return super().__call__(*arguments, **options)

    for meta in Sealed, Called:
        kind = dataclass(meta("Page", (), {"__annotations__": {"url": str, "depth": int}}))
        with pytest.raises(UsageError, match="'tenant'"):
            write_derived(cluster, kind, lambda x: dataclasses.replace(x, **NEXT), "other key")


def test_a_typed_dict_that_has_lost_a_key_raises(cluster):
    class Link(TypedDict, total=False):
        url: str
        depth: int

    def shorten(link):
        return {name: NEXT[name] for name in link if name != "depth"}

    with pytest.raises(UsageError, match="'tenant'"):
        write_derived(cluster, Link, shorten, "dropped")


def test_a_record_that_was_taken_out_of_its_parent_keeps_them(cluster):
    line = open_both(cluster, Order, ORDER)[1].get("k").lines.pop(0)
    RECENT_READS.sweep()
    job = cluster.open("q", Queue[Line]).put(line)
    assert cluster.open("q", Queue).get(job).value == TEA


def test_a_summary_with_the_keys_of_a_typed_dict_is_no_copy(cluster):
    page = open_both(cluster, DictPage, PAGE)[1].get("k")
    untyped = cluster.open("q", Queue)
    for jobs in untyped, cluster.open("q", Queue[dict[str, int]]):
        for summary in dict.fromkeys(page, 0), dict.fromkeys([*page][:1], 0):
            assert untyped.get(jobs.put(summary)).value == summary


def test_a_typed_dict_of_flags_that_is_merged_into_defaults_raises(cluster):
    class Flags(TypedDict):
        dark: bool

    flags = open_both(cluster, Flags, {"dark": False, "language": "de"})[1].get("k")
    with pytest.raises(UsageError, match="'language'"):
        cluster.open("q", Queue[Flags]).put({"dark": False} | flags | {"dark": True})


def test_a_copy_that_refers_to_itself_is_collected(cluster):
    page = dataclasses.replace(open_both(cluster, Page, PAGE)[1].get("k"))
    page.itself = page
    reference = weakref.ref(page)
    del page
    gc.collect()
    assert reference() is None


def test_a_watched_class_does_not_refer_to_the_table(cluster):
    """A library such as cloudpickle would send all remembered values along with the class."""
    open_both(cluster, Page, PAGE)[1].get("k")
    assert not any(inspect.ismethod(each.cell_contents) for each in Page.__new__.__closure__)


def test_copies_without_weak_references_are_forgotten_too(cluster):
    page = open_both(cluster, SlottedPage, PAGE)[1].get("k")
    url = "/".join(["", "next"])  # noqa: FLY002  # an object of its own
    before = sys.getrefcount(url)
    for _ in range(5_000):
        dataclasses.replace(page, url=url)
    assert sys.getrefcount(url) < before + 1_000
    RECENT_READS.sweep()
    assert sys.getrefcount(url) == before


def test_copies_are_forgotten_once_the_program_has_dropped_them(cluster):
    page = open_both(cluster, Page, PAGE)[1].get("k")
    kept = dataclasses.replace(page, **NEXT)
    dropped = [weakref.ref(dataclasses.replace(page, **NEXT)) for _ in range(5_000)]
    assert sum(each() is not None for each in dropped) < 1_000
    del page
    RECENT_READS.sweep()
    assert not any(each() for each in dropped) and RECENT_READS.find_original(kept)
    last = weakref.ref(kept)
    del kept
    RECENT_READS.sweep()
    assert last() is None


def test_a_typed_dict_with_other_fields_is_no_copy(cluster):
    class Crawled(TypedDict):
        url: str
        depth: int

    class Visit(TypedDict):
        url: str

    _, typed = open_both(cluster, Crawled, PAGE)
    jobs = cluster.open("q", Queue[Visit])
    cluster.transact(lambda tx: tx.put(jobs, Visit(url=tx.get(typed, "k")["url"])))
    assert [job.value for job in cluster.open("q", Queue).jobs()] == [{"url": "/home"}]


def test_what_another_thread_holds_does_not_concern_a_new_job(cluster):
    _, typed = open_both(cluster, StructPage, PAGE)
    untyped = cluster.open("q", Queue)
    with ThreadPoolExecutor(1) as other:
        held = other.submit(typed.get, "k").result()
    job = cluster.open("q", Queue[StructPage]).put(StructPage("/home", held.depth))
    assert untyped.get(job).value == {"url": "/home", "depth": 1}


async def test_only_the_task_that_has_read_a_value_may_have_copied_it(store):
    async with store.connect(timeout=60) as cluster:
        await (await cluster.open("d", unisono.Dict)).set("k", PAGE)
        typed = await cluster.open("d", unisono.Dict[str, StructPage])
        jobs = await cluster.open("q", unisono.Queue[StructPage])

        async def read():
            return await typed.get("k")

        held = await asyncio.create_task(read())
        assert await jobs.put(StructPage("/new", held.depth))
        own = await typed.get("k")
        with pytest.raises(UsageError, match=r"'tenant'.* without a type"):
            await jobs.put(follow(own))


def test_copies_outlive_their_originals_and_nothing_else_stays(cluster):
    cluster.open("d", Dict).update({n: ORDER | {"ship_to": n} for n in range(300)})
    copies = [pay(order) for _, order in cluster.open("d", Dict[int, Order]).items()]
    RECENT_READS.sweep()
    jobs = cluster.open("q", Queue[Order])
    assert cluster.open("q", Queue).get(jobs.put(copies[0])).value == PAID | {"ship_to": 0}
    before = len(RECENT_READS.reads)
    del copies
    RECENT_READS.sweep()
    assert len(RECENT_READS.reads) <= before - 300


def test_a_field_that_a_validator_converts_is_not_unknown(cluster):
    class User(pydantic.BaseModel):
        full_name: str

        @pydantic.model_validator(mode="before")
        @classmethod
        def rename(cls, data):
            return data | {"full_name": data["name"]} if "name" in data else data

    stored = {"name": "Ann", "age": 30}
    found = change(cluster, User, stored, lambda x: x.model_copy(update={"full_name": "Anna"}))
    assert found == {"full_name": "Anna", "age": 30}


def test_a_set_that_only_pydantic_can_build_is_read(cluster):
    @dataclass(frozen=True)
    class File:
        path: Path

    class Folder(pydantic.BaseModel):
        files: frozenset[File]

    _, typed = open_both(cluster, Folder, {"files": [{"path": "a", "size": 1}], "owner": "ann"})
    assert typed.get("k").files == {File(Path("a"))}


def test_another_variant_of_a_union_gets_none(cluster):
    class Card(msgspec.Struct, tag=True):
        number: str

    class Cash(msgspec.Struct, tag=True):
        pass

    stored = {"type": "Card", "number": "42", "expires": 2030}
    assert change(cluster, Card | Cash, stored, lambda _: Card("43")) == stored | {"number": "43"}
    assert change(cluster, Card | Cash, stored, lambda _: Cash()) == {"type": "Cash"}


def test_a_named_tuple_refuses_them_when_it_is_read(cluster):
    class Point(NamedTuple):
        x: int

    with pytest.raises(unisono.InvalidValue):
        change(cluster, Point, (1, 2), lambda x: x)


def test_a_type_that_forbids_them_refuses_the_job(cluster):
    class Loose(TypedDict):
        name: str

    class Strict(msgspec.Struct, forbid_unknown_fields=True):
        name: str

    stored: dict[str, Any] = {"name": "ann", "age": 30}
    _, typed = open_both(cluster, Loose, stored)
    with pytest.raises(UsageError, match="this type refuses"):
        cluster.open("q", Queue[Strict]).put(typed.get("k"))
    untyped = cluster.open("q", Queue)
    assert untyped.get(untyped.put(typed.get("k"))).value == stored
