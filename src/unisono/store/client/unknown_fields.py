"""Carries the stored fields that a declared type does not know over to what a program writes.

Protocol Buffers keeps such fields inside the message. Our values are the program's own classes, so
each record that is written has to be matched with its *origin*, the record that was read. In order:

1. It is the very object that was read.
2. It is a copy: `copies` has seen it being made, or it shares `Part.anchors` with it.
3. It has its place: under the same key, and in the same field of a record that has been matched.
4. It is an equal element of the same list or set.

A record without an origin is new. But if it could just as well be a copy of one whose unknown
fields would then be lost, the write raises. So does one with two possible origins that disagree.
That includes a record whose copies cannot be seen, while the writer has one of its class at hand.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from unisono._base.errors import UsageError
from unisono.store.client.copies import are_copies_seen
from unisono.store.client.recent_reads import RECENT_READS, RememberedValue
from unisono.store.wire.plain_values import ATOMS, encode_value
from unisono.store.wire.value_parts import Part, describe, has_unknown_fields
from unisono.store.wire.values import Codec, decode_value, flatten

_ADVICE: Final = (
    "change the records that you have read in place, let a program that knows those fields write, "
    "or write a new one as a dict, through a handle without a type"
)


def read_value(codec: Codec, data: bytes, *, is_job: bool = False) -> Any:
    """Decode a value that may have records, and remember any unknown fields. Raises UsageError."""
    plain = decode_value(data)
    value = codec.from_plain(plain)
    if not has_unknown_fields(value, plain):
        return value
    root = describe(value, plain)
    assert root is not None
    del plain, value  # `RememberedValue` counts the references
    read = RememberedValue(root, len(data))
    value = root.value
    RECENT_READS.add(read, is_job=is_job)
    return value


def describe_stored(codec: Codec, data: bytes) -> Part | None:
    """Return the parts of a stored value. One that the type cannot read has none to keep."""
    try:
        return describe(codec.from_plain(plain := decode_value(data)), plain)
    except UsageError:
        return None


class Draft:
    """An encoded value, with what is known about the origins of its parts when it is written."""

    def __init__(self, codec: Codec, value: object, data: bytes) -> None:
        self._codec = codec
        self._data = data
        self._root: Part | None = None
        """The value as readers will see it, which validators may have changed."""
        self.same: dict[Part, Part] = {}
        self.relatives: dict[Part, list[Part]] = {}
        self.exact_copies: set[Part] = set()
        """The records that are known to be copies, or have all the anchors of their relative."""
        self.excerpts: dict[Part, Part] = {}
        """The dicts that have taken only some of the keys of a `TypedDict`."""
        if RECENT_READS.reads and type(value) not in ATOMS:
            written = describe(value, flatten(value))
            if written and any(map(_has_origin, written.walk())):
                self._root = describe_stored(codec, data)
                self._link(self._root, written)
            RECENT_READS.charge(len(data))

    @property
    def has_origins(self) -> bool:
        """Whether any part comes from a value with unknown fields."""
        return bool(self.same or self.relatives or self.excerpts)

    def _link(self, part: Part | None, written: Part | None) -> None:
        if part is None or written is None:
            return
        if same := RECENT_READS.find(written.value):
            self.same[part] = same
        else:
            self._link_copy(part, written)
        if part.is_record or len(part.children) == 1 == len(written.children):
            for name, child in part.children.items():
                self._link(child, written.children.get(name))
            return
        equals = _group_by_digest(written.children.values())  # a validator may have sorted them
        for digest, children in _group_by_digest(part.children.values()).items():
            for child, other in zip(children, equals.get(digest, ()), strict=False):
                self._link(child, other)

    def _find_original(self, written: Part) -> Part | None:
        original = RECENT_READS.find_original(written.value)
        if original is None or type(written.value) is not dict:
            return original
        # Any loop over a `TypedDict` passes its keys on, also to a summary that is no copy of it.
        is_declared = any(original.digests.keys() <= x for x in self._codec.list_typed_dicts())
        return original if is_declared else None

    def _link_copy(self, part: Part, written: Part) -> None:
        original = self._find_original(written)
        relatives = RECENT_READS.list_relatives(written)
        if original and original.digests.keys() <= written.digests.keys():
            # `a | b` has the keys of one record, and may be meant as a copy of the other.
            others = relatives if type(written.value) is dict else []
            self.relatives[part] = [original, *others]
            self.exact_copies.add(part)
        elif relatives:
            self.relatives[part] = relatives
            if all(written.anchors.get(x) is y for x, y in relatives[0].anchors.items()):
                self.exact_copies.add(part)
        elif original:
            self.excerpts[part] = original

    def complete(
        self,
        stored: Part | None,
        scope: Sequence[Part] = (),
        deleted: Sequence[Part] = (),
        *,
        is_job: bool,
    ) -> bytes:
        """Return the encoded value with the unknown fields. Raises UsageError.

        Args:
            stored: The value that it replaces, if the write requires that one.
            scope: The values that the writer has at hand, of which it may be an unseen copy.
            deleted: Those of them that are deleted in the same step, and so may have moved here.
            is_job: Whether it is put into a queue.
        """
        if not (self.has_origins or scope or (stored and stored.extras)):
            return self._data
        if (root := self._root or describe_stored(self._codec, self._data)) is None:
            return self._data
        origins = _Matcher(self, stored, scope, deleted, is_job=is_job).run(root)
        if not any(origin.unknown for origin in origins.values()):
            return self._data
        _add_unknown(root, plain := decode_value(self._data), origins)
        data = encode_value(plain)
        try:
            self._codec.decode(data)
        except UsageError as error:
            problem = f"the value has been read with fields that this type refuses ({error})"
            raise UsageError(f"{problem}: {_ADVICE}") from None
        return data


def _has_origin(part: Part) -> bool:
    origin = RECENT_READS.find(part.value) or RECENT_READS.find_original(part.value)
    return bool(origin or RECENT_READS.list_relatives(part))


def _group_by_digest(parts: Iterable[Part]) -> dict[int, list[Part]]:
    groups = defaultdict(list)
    for part in parts:
        groups[part.digest].append(part)
    return groups


def _add_unknown(part: Part, plain: Any, origins: dict[Part, Part]) -> None:
    for name, child in part.children.items():
        _add_unknown(child, plain[name], origins)
    if (origin := origins.get(part)) is None:
        return
    for name, each in origin.unknown.items():
        if type(plain) is list and name == len(plain):
            plain.append(each)
        elif type(plain) is not dict or type(name) is int:
            raise _describe_doubt(origin)
        elif name not in plain or not isinstance(origin.value, dict):
            plain[name] = each  # the type of another queue may have given it a default


def _describe_doubt(origin: Part) -> UsageError:
    holder = next(each for each in origin.walk() if each.unknown or each.is_opaque)
    names = ", ".join(map(repr, holder.unknown))[:200] or "inside it"
    return UsageError(
        f"nothing has been written, since a {type(holder.value).__name__} was read with fields "
        f"that its type does not know ({names}), and it is unclear where they belong now: {_ADVICE}"
    )


class _Matcher:
    """Finds the origin of each part of a draft."""

    def __init__(
        self,
        draft: Draft,
        stored: Part | None,
        scope: Sequence[Part],
        deleted: Sequence[Part],
        *,
        is_job: bool,
    ) -> None:
        self._draft = draft
        self._stored = stored
        self._is_job = is_job
        at_hand = [part for root in scope for part in root.walk() if part.extras]
        moved = [part for root in deleted for part in root.walk() if part.extras]
        # The record of another key may be equal by chance, as the settings of two users are.
        self._lookalikes = _group_by_digest(at_hand if is_job else moved)
        self._suspects = [*moved, *(x for x in at_hand if not are_copies_seen(x))]
        """The parts for which any stranger of their class may stand."""
        self._origins: dict[Part, Part] = {}
        self._strangers: list[Part] = []
        """The records without an origin."""
        self._at_stake: dict[tuple[int, int], Part] = {}
        """The parts of the stored value and of all origins, by their fingerprints."""
        self._supply = Counter[tuple[int, int]]()
        """How many equal ones there are of each."""
        self._claims = Counter(each.fingerprint for each in draft.same.values())
        self._seen: set[Part] = set()
        self._include(stored)
        self._stored_parts = {*self._at_stake}

    def _include(self, root: Part | None) -> None:
        if root is not None and root not in self._seen:
            parts = [*root.walk()]
            self._seen.update(parts)
            self._at_stake.update((each.fingerprint, each) for each in parts)
            for fingerprint, count in Counter(each.fingerprint for each in parts).items():
                self._supply[fingerprint] = max(self._supply[fingerprint], count)

    def _is_taken(self, origin: Part) -> bool:
        return self._claims[origin.fingerprint] >= max(self._supply[origin.fingerprint], 1)

    def run(self, root: Part) -> dict[Part, Part]:
        """Return the origins. Raises UsageError."""
        self._match(root, self._stored)
        self._check_strangers()
        return self._origins

    def _match(self, part: Part, placed: Part | None) -> None:
        """Match a part and those below it. `placed` is what has been in its place."""
        if (origin := self._draft.same.get(part)) is None:
            if placed is not None and not _is_same_kind(part, placed):
                placed = None
            origin = self._choose(part, placed) if part.is_record else placed
            if origin is not None:
                self._claims[origin.fingerprint] += 1
        if origin is not None:
            if origin.is_opaque:
                raise _describe_doubt(origin)
            self._origins[part] = origin
            self._include(origin)
        elif part.is_record:
            self._strangers.append(part)
        places = {} if origin is None else origin.children
        if not part.is_record:
            places = self._place_elements(part, places.values())
        for name, child in part.children.items():
            self._match(child, places.get(name))

    def _choose(self, part: Part, placed: Part | None) -> Part | None:
        relatives = self._draft.relatives.get(part, [])
        if placed is not None:
            if any(each.fingerprint == placed.fingerprint for each in relatives):
                return placed
            if not self._is_taken(placed):
                if not relatives or any(
                    part.digests.get(x) == placed.digests[x] for x in placed.anchors
                ):
                    return placed
                return _require_agreement([*relatives, placed])
            if placed.extras and not relatives and _resembles(part, {*_list_traits(placed)}):
                raise _describe_doubt(placed)  # the original has moved, and this may be its copy
        if not relatives:
            equals = [x for x in self._lookalikes.get(part.digest, ()) if _is_same_kind(part, x)]
            return _require_agreement(equals) if equals else None
        origin = _require_agreement(relatives)
        # A new record can have taken one field from another, whose unknown ones it must not get.
        is_foreign = not self._is_job and origin.fingerprint not in self._stored_parts
        is_partial = part not in self._draft.exact_copies
        if origin.unknown and is_partial and (is_foreign or self._is_taken(origin)):
            raise _describe_doubt(origin)
        return origin

    def _place_elements(self, part: Part, old: Iterable[Part]) -> dict[Any, Part]:
        """Pair the elements that have no other origin with equal ones that nothing else claims."""
        claimed = Counter[tuple[int, int]]()
        wanted = defaultdict(list)
        for index, element in part.children.items():
            if same := self._draft.same.get(element):
                claimed[same.fingerprint] += 1
            elif relatives := self._draft.relatives.get(element):
                claimed[relatives[0].fingerprint] += 1
            else:
                wanted[element.digest].append(index)
        free = []
        for element in old:
            claimed[element.fingerprint] -= 1
            if claimed[element.fingerprint] < 0:
                free.append(element)
        places: dict[Any, Part] = {}
        for digest, equals in _group_by_digest(free).items():
            if indexes := wanted.get(digest):
                if len(indexes) != len(equals):
                    _require_agreement(equals)
                places.update(zip(indexes, equals, strict=False))
        return places

    def _check_strangers(self) -> None:
        """Raise UsageError if a record without an origin may be a changed copy."""
        if not self._strangers:
            return
        orphans = [x for x in self._at_stake.values() if x.unknown and not self._is_taken(x)]
        others = [x for x in self._suspects if x.unknown and not self._claims[x.fingerprint]]
        by_shape = {(type(x.value), frozenset(x.digests)): x for x in others}
        by_field = {(type(x.value), name): x for x in orphans for name in x.digests}
        for stranger in self._strangers:
            if original := self._draft.excerpts.get(stranger):
                raise _describe_doubt(original)
            for name in stranger.digests:
                if orphan := by_field.get((type(stranger.value), name)):
                    raise _describe_doubt(orphan)
            for (kind, names), other in by_shape.items():  # all `TypedDict`s have one class
                if kind is type(stranger.value) and names <= stranger.digests.keys():
                    raise _describe_doubt(other)


def _is_same_kind(part: Part, other: Part) -> bool:
    if part.is_record:
        return type(part.value) is type(other.value)
    return not other.is_record


def _require_agreement(candidates: Sequence[Part]) -> Part:
    """Return the first of several possible origins, unless their unknown fields differ."""
    if len({each.extras for each in candidates}) > 1:
        raise _describe_doubt(next(each for each in candidates if each.extras))
    return candidates[0]


def _list_traits(record: Part) -> Iterator[tuple[object, ...]]:
    """Yield what a record has in common with each copy that is not new in all of several fields."""
    for name, digest in record.digests.items():
        yield type(record.value), name, digest if len(record.digests) > 1 else None


def _resembles(record: Part, traits: set[tuple[object, ...]]) -> bool:
    return not traits.isdisjoint(_list_traits(record))


# -- Jobs ------------------------------------------------------------------------------------------


class Scoped(NamedTuple):
    """The value of a new job, with the values that its transaction has read."""

    value: object
    scope: Sequence[Part]


class JobCodec:
    """The conversions of a `Queue`, which pass unknown fields on from job to job."""

    __slots__ = ("_codec", "decode")

    def __init__(self, codec: Codec) -> None:
        self._codec = codec
        self.decode = self._decode_records if codec.has_records else codec.decode

    def _decode_records(self, data: bytes) -> Any:
        return read_value(self._codec, data, is_job=True)

    def encode(self, value: Any) -> bytes:
        """Encode a value, or a `Scoped` one. Raises UsageError."""
        if not RECENT_READS.reads and type(value) is not Scoped:
            return self._codec.encode(value)
        scope: Sequence[Part] = ()
        if type(value) is Scoped:
            value, scope = value
        data = self._codec.encode(value)
        draft = Draft(self._codec, value, data)
        scope = [*scope, *RECENT_READS.list_held()] if self._codec.has_records else ()
        return draft.complete(None, scope, is_job=True)
