"""An older program makes random changes to random nested records of a newer one.

A model follows the identity of each record through the changes. Each record that is written must
have exactly the unknown field of the one that it has come from, or else the write must raise. It
may raise only after a change that leaves nothing by which to recognise a record.
"""

import copy
import dataclasses
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count
from random import Random
from typing import Any, TypedDict

import attrs
import msgspec
import pydantic
import pytest

from tests.support.cases import fuzzed
from unisono import UsageError
from unisono.blocking import Dict, Queue
from unisono.store.client.recent_reads import RECENT_READS
from unisono.testing import Store

KINDS = "dataclass", "slots", "attrs", "struct", "array", "pydantic", "typed dict"
STRUCTS = "struct", "array"
SLOTS = "field", "optional", "list", "tuple", "dict", "set"


class Schema:
    """A kind of record with the fields `name`, `size` and perhaps `inner`."""

    def __init__(self, random, depth, kinds=KINDS, *, is_hashable=False):
        self.kind = random.choice(kinds)
        self.is_hashable = is_hashable
        self.inner = None
        fields: dict[str, Any] = {"name": str, "size": int}
        if depth:
            self.slot = random.choice(SLOTS)
            if self.kind == "pydantic":  # it knows neither attrs nor msgspec
                kinds = "dataclass", "slots", "pydantic"
            if self.slot == "set":
                hashable = [x for x in kinds if x != "typed dict" and len(kinds) > 3]
                self.slot = "set" if hashable else "list"
            if self.slot == "set":
                self.inner = Schema(random, 0, hashable, is_hashable=True)
            else:
                self.inner = Schema(random, depth - 1, kinds)
            inner = self.inner.type
            fields["inner"] = {
                "field": inner,
                "optional": inner | None,
                "list": list[inner],
                "tuple": tuple[inner, ...],
                "dict": dict[str, inner],
                "set": frozenset[inner],
            }[self.slot]
        self.has_structs = self.kind in STRUCTS or bool(self.inner and self.inner.has_structs)
        self.names = [*fields]
        self.type = self._define(fields)

    def _define(self, fields):
        items = [*fields.items()]
        if self.kind in ("dataclass", "slots"):
            has_slots = self.kind == "slots"
            return dataclasses.make_dataclass("R", items, slots=has_slots, frozen=self.is_hashable)
        if self.kind == "attrs":
            plain = type("R", (), {"__annotations__": fields})
            return attrs.define(plain, slots=False, frozen=self.is_hashable)
        if self.kind in STRUCTS:
            is_array = self.kind == "array"
            return msgspec.defstruct("R", items, array_like=is_array, frozen=self.is_hashable)
        if self.kind == "pydantic":
            config = pydantic.ConfigDict(frozen=self.is_hashable)
            return pydantic.create_model("R", __config__=config, **{x: (y, ...) for x, y in items})
        return TypedDict("R", fields)

    def read(self, record, name):
        return record[name] if self.kind == "typed dict" else getattr(record, name)

    def change(self, record, changes, *, in_place):
        if in_place and not self.is_hashable:
            for name, value in changes.items():
                (dict.__setitem__ if self.kind == "typed dict" else setattr)(record, name, value)
            return record
        if self.kind == "typed dict":
            return record | changes
        if self.kind == "pydantic":
            return record.model_copy(update=changes)
        replace = {"attrs": attrs.evolve, "dataclass": dataclasses.replace}
        replace["slots"] = dataclasses.replace
        return replace.get(self.kind, msgspec.structs.replace)(record, **changes)

    def list_inner(self, inner):
        if self.slot in ("field", "optional"):
            return [] if inner is None else [inner]
        return [*(inner.values() if self.slot == "dict" else inner)]

    def list_stored(self, stored):
        """Yield the name, the size and the unknown fields of each record in a plain value."""
        values = stored if self.kind == "array" else [*stored.values()]
        yield values[0], values[1], values[len(self.names) :]
        for each in self.list_inner(values[2]) if self.inner else ():
            yield from self.inner.list_stored(each)


class Run:
    """One value, as the newer program writes it and the older one changes it."""

    def __init__(self, random):
        self.random = random
        self._numbers = count()
        self.unknown = {}
        """The unknown fields that the record of each name must have."""
        self.may_raise = False
        self.has_new = False
        self.has_removed = False

    def _name(self, unknown):
        self.unknown[name := f"record {next(self._numbers)}"] = unknown
        return name

    def make_stored(self, schema):
        unknown = [f"secret {next(self._numbers)}"] if self.random.random() < 0.7 else []
        fields = {"name": self._name(unknown), "size": self.random.randrange(3)}
        if schema.inner:
            is_single = schema.slot in ("field", "optional")
            length = 1 if is_single else self.random.randrange(4)
            inner = [self.make_stored(schema.inner) for _ in range(length)]
            by_key = {f"key {n}": each for n, each in enumerate(inner)}
            fields["inner"] = inner[0] if is_single else by_key if schema.slot == "dict" else inner
        if unknown:
            fields["added"] = unknown[0]
        return [*fields.values()] if schema.kind == "array" else fields

    def make_new(self, schema):
        fields = {"name": self._name([]), "size": self.random.randrange(3)}
        if schema.inner:
            inner = [self.make_new(schema.inner)]
            fields["inner"] = self._wrap(schema, inner, ["new"])
        return schema.type(**fields)

    def _wrap(self, schema, records, keys):
        if schema.slot in ("field", "optional"):
            return records[0] if records else None
        if schema.slot == "dict":
            return dict(zip(keys, records, strict=True))
        return {"list": list, "tuple": tuple, "set": frozenset}[schema.slot](records)

    def edit(self, schema, record):
        chance = self.random.random
        changes = {}
        if chance() < 0.6:
            changes["size"] = self.random.randrange(3)
        if chance() < 0.1:
            changes["name"] = self._name(self.unknown[schema.read(record, "name")])
            # Nothing sees the copy of a Struct, or of a record that has no unknown field itself.
            is_seen = schema.kind not in STRUCTS and self.unknown[changes["name"]]
            self.may_raise = self.may_raise or not is_seen
        if schema.inner and chance() < 0.8:
            changes["inner"] = self._edit_inner(schema, schema.read(record, "inner"))
        return schema.change(record, changes, in_place=chance() < 0.5)

    def _edit_inner(self, schema, inner):
        chance = self.random.random
        old = schema.list_inner(inner)
        old.sort(key=lambda each: schema.inner.read(each, "name"))
        keys = {id(y): x for x, y in inner.items()} if schema.slot == "dict" else {}
        pairs = [(keys.get(id(each)), self.edit(schema.inner, each)) for each in old]
        is_shorter = schema.slot != "field" and pairs and chance() < 0.2
        if is_shorter:
            del pairs[self.random.randrange(len(pairs))]
        if schema.slot not in ("field", "optional"):
            if chance() < 0.3:
                pairs.append(("new", self.make_new(schema.inner)))
                self.has_new = True
            self.random.shuffle(pairs)
        self.has_removed = self.has_removed or is_shorter
        return self._wrap(schema, [x for _, x in pairs], [x for x, _ in pairs])


def write_in_transaction(cluster, typed, edit):
    cluster.transact(lambda tx: tx.set(typed, "k", edit(tx.get(typed, "k"))))
    return cluster.open("d", Dict).get("k")


def write_if_revision(cluster, typed, edit):
    entry = typed.entry("k")
    assert typed.set("k", edit(entry.value), if_revision=entry.revision)
    return cluster.open("d", Dict).get("k")


def write_to_other_key(cluster, typed, edit):
    cluster.transact(lambda tx: tx.set(typed, "other", edit(tx.get(typed, "k"))))
    return cluster.open("d", Dict).get("other")


def write_deep_copy(cluster, typed, edit):
    return write_if_revision(cluster, typed, lambda value: edit(copy.deepcopy(value)))


@pytest.mark.parametrize("seed", fuzzed(range(3)))
def test_each_record_keeps_its_own_unknown_fields_or_the_write_raises(seed):
    random = Random(seed)
    outcomes = []
    with Store() as store, store.connect_blocking(timeout=60) as cluster:
        plain = cluster.open("d", Dict)
        untyped_jobs = cluster.open("q", Queue)
        for _ in range(25):
            schema = Schema(random, random.randint(0, 3))
            typed = cluster.open("d", Dict[str, schema.type])
            jobs = cluster.open("q", Queue[schema.type])

            def pass_on(_cluster, _typed, edit, jobs=jobs):
                job = jobs.get(untyped_jobs.put(plain.get("k")))
                return untyped_jobs.get(jobs.put(edit(job.value))).value

            def pass_on_from_thread(_cluster, typed, edit, jobs=jobs):
                with ThreadPoolExecutor(1) as other:
                    value = other.submit(lambda: edit(typed.get("k"))).result()
                RECENT_READS.sweep()
                return untyped_jobs.get(jobs.put(value)).value

            writes = [write_in_transaction, write_if_revision, write_deep_copy, pass_on]
            if not schema.has_structs:
                writes += write_to_other_key, pass_on_from_thread
            for write in writes:
                run = Run(random)
                plain.set("k", stored := run.make_stored(schema))
                commit = partial(write, cluster, typed)
                outcomes.append(check(run, schema, commit))
                assert outcomes[-1] or plain.get("k") == stored
    assert outcomes.count(True) > 0.7 * len(outcomes)


def check(run, schema, write):
    """Return whether the write has succeeded."""
    try:
        written = write(lambda value: run.edit(schema, value))
    except UsageError as error:
        is_ambiguous = run.may_raise or (run.has_new and run.has_removed)
        if not (is_ambiguous and "unclear where they belong" in str(error)):
            raise
        return False
    for name, _, unknown in schema.list_stored(written):
        assert unknown == run.unknown[name], name
    return True
