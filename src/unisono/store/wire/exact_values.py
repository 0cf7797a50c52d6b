"""The encoding of a value whose every part has exactly the class that its type declares.

Most values are like that. They need no conversion, and have no field that readers would drop. One
pass therefore does what takes `Schema.to_plain` and `encode_value` four, with the same result.

The pass works on *columns*, as a vectorised database does (Boncz et al., "MonetDB/X100", 2005): a
column is all parts at one place in the type, such as the prices of a list of items. Built-ins
handle a whole column, so Python runs for each field of the type, and not for each record.

Nothing here decides that a value is invalid. For any exception, the caller takes the general way.
"""

from collections import abc
from collections.abc import Callable, Iterable, Iterator, Sequence
from decimal import Decimal
from enum import Enum
from functools import cached_property, lru_cache, partial
from inspect import isdatadescriptor, ismemberdescriptor
from itertools import chain, islice, repeat, starmap
from operator import attrgetter, itemgetter
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, TypeAlias, Union, get_args, get_origin

from msgspec import Struct, defstruct, msgpack

from unisono.store.limits import OPERATION_BYTES_MAX, PLAIN_DEPTH_MAX
from unisono.store.wire.declared_types import (
    is_model,
    is_record,
    list_attributes,
    list_copied_fields,
    list_fields,
    unwrap,
)
from unisono.store.wire.plain_values import (
    ATOMS,
    RICH_SCALARS,
    UNCHECKED_BYTES_MAX,
    check_depth,
    check_written,
    describe_excess,
    encode_native,
    encode_scalar,
    measure_container,
    measure_scalar,
    pack,
    pack_tuple,
)

Column: TypeAlias = list[Any]
_Packer: TypeAlias = Callable[["ExactEncoder", Column, int], Column]
"""Packs a column of one class, at some depth. It returns the same list if nothing has changed."""
_Form: TypeAlias = tuple[type, _Packer, bool]
"""A class that a type admits, its packer, and whether its instances set `needs_reader`."""
_Field: TypeAlias = tuple[Callable[[Any], object], "_Shape"]
"""Reads one field of a record, and the type of that field."""
_Builder: TypeAlias = Callable[[Iterator[object]], object]
_CONCRETE: Final[dict[object, type]] = {abc.Sequence: list, abc.Mapping: dict, None: NoneType}
_ONLY_CHECKING: Final = frozenset(
    {"builtins", "annotated_types", "pydantic._internal._fields", "pydantic.functional_validators"}
)
"""The modules whose annotations do not change how pydantic dumps a field."""
_BUILDERS: Final[dict[type, _Builder]] = {
    list: list,
    tuple: lambda items: pack_tuple([*items]),
    set: partial(sorted, key=encode_native),
    frozenset: partial(sorted, key=encode_native),
}


class ExactEncoder:
    """The encoding of one value.

    Attributes:
        data: The result.
        needs_reader: Whether a reader might yet refuse or change the value, as a validator can.
    """

    __slots__ = ("_room", "data", "may_collide", "needs_reader")

    def __init__(self, type_: object, value: Any) -> None:
        self._room, self.needs_reader, self.may_collide = OPERATION_BYTES_MAX, False, False
        self.data = encode_native(*_find_shape(type_, False).pack(self, [value], PLAIN_DEPTH_MAX))
        if self.may_collide:
            check_written(self.data, UNCHECKED_BYTES_MAX)

    def count(self, size: int) -> None:
        """Count what is about to be copied, because a value can contain one object many times."""
        self._room -= size
        if self._room < 0:
            raise describe_excess()

    def open(self, containers: Column, depth: int) -> Column:
        """Return the items of all `containers`."""
        check_depth(depth)
        self.count(sum(map(len, containers)))
        return [*chain.from_iterable(containers)]

    def pack_untyped(self, column: Column, depth: int) -> Column:
        """Pack plain values, for which no type is declared."""
        needs: set[str] = set()
        self._room = measure_container(column, depth + 1, self._room, needs)
        self.may_collide |= "scan" in needs
        return [pack(each, depth) for each in column] if "pack" in needs else column


class _Shape:
    """A declared type. It is read at its first use, because it may contain itself."""

    def __init__(self, type_: object, in_model: bool) -> None:
        self._type, self._in_model = type_, in_model

    def pack(self, encoder: ExactEncoder, column: Column, depth: int) -> Column:
        """Return a column as `plain_values.pack` would. Raises KeyError for an undeclared class."""
        kinds = {object} if object in (forms := self._forms) else {*map(type, column)}
        parts, is_changed = {}, False
        for kind in kinds:
            _, packer, needs_reader = forms[kind]
            encoder.needs_reader |= needs_reader
            if len(kinds) == 1:
                return packer(encoder, column, depth)
            packed = packer(encoder, alike := [x for x in column if type(x) is kind], depth)
            parts[kind], is_changed = iter(packed), is_changed or packed is not alike
        return [next(parts[type(each)]) for each in column] if is_changed else column

    @cached_property
    def _forms(self) -> dict[type, _Form]:
        return {form[0]: form for form in self._list_forms(self._type)}

    def _list_forms(self, type_: object) -> Iterator[_Form]:
        origin, arguments = get_origin(type_) or type_, get_args(type_)
        if origin is Union or origin is UnionType:
            yield from chain.from_iterable(map(self._list_forms, arguments))
        elif origin is Literal:
            yield from self._restrict(*map(type, arguments))
        elif origin is Annotated:
            if not self._in_model or {type(x).__module__ for x in arguments[1:]} <= _ONLY_CHECKING:
                yield from self._restrict(arguments[0])
        elif (wrapped := unwrap(type_)) is not type_:
            yield from self._list_forms(wrapped)
        elif origin is Any or origin is object:
            yield object, ExactEncoder.pack_untyped, False
        elif isinstance(kind := _CONCRETE.get(origin, origin), type):
            yield from self._list_class_forms(kind, type_)

    def _restrict(self, *types: object) -> Iterator[_Form]:
        return ((kind, packer, True) for x in types for kind, packer, _ in self._list_forms(x))

    def _list_class_forms(self, kind: type, type_: object) -> Iterator[_Form]:
        arguments = get_args(type_)
        if kind in ATOMS or kind in RICH_SCALARS:
            yield kind, _pack_scalars, False
            yield from self._restrict(int) if kind is float else ()
        elif issubclass(kind, Enum):
            yield kind, _pack_members, True
        elif kind is dict:
            keys, values = map(self._find, arguments or (Any, Any))
            yield kind, partial(_pack_dicts, keys, values), False
        elif kind is tuple and ... not in arguments:
            yield kind, self._describe_tuple(arguments), False
        elif kind in _BUILDERS:
            shape = self._find(arguments[0] if arguments else Any)
            yield kind, partial(_pack_sequences, shape, _BUILDERS[kind]), kind not in {list, tuple}
        elif is_model(kind):
            if _dumps_its_fields(kind):
                shapes = {name: _find_shape(hint, True) for name, hint in list_fields(kind).items()}
                yield kind, _describe_rows(shapes, [*shapes]), True
        elif is_record(kind) and not self._in_model:  # pydantic would look for its serializers
            yield self._describe_record(kind, list_fields(type_))

    def _describe_record(self, kind: Any, hints: dict[str, object]) -> _Form:
        if issubclass(kind, tuple):
            return kind, self._describe_tuple([hints.get(x, Any) for x in kind._fields]), True
        if issubclass(kind, dict):
            return dict, partial(_pack_typed_dicts, {x: self._find(hints[x]) for x in hints}), True
        names = stored = list_attributes(kind) or kind.__struct_fields__
        options, members = {}, [getattr(kind, name, None) for name in names]
        if issubclass(kind, Struct):
            stored, config = kind.__struct_encode_fields__, kind.__struct_config__
            options = {x: getattr(config, x) for x in ("tag", "tag_field", "array_like")}
        has_setter = any(isdatadescriptor(x) and not ismemberdescriptor(x) for x in members)
        runs_code = has_setter or hasattr(kind, "__post_init__") or hasattr(kind, "__attrs_attrs__")
        shapes = {name: self._find(hints.get(name, Any)) for name in names}
        return kind, _describe_rows(shapes, stored, **options), runs_code

    def _describe_tuple(self, hints: Iterable[object]) -> _Packer:
        return partial(_pack_tuples, [(itemgetter(n), self._find(x)) for n, x in enumerate(hints)])

    def _find(self, type_: object) -> "_Shape":
        return _find_shape(type_, self._in_model)


_find_shape: Final[Callable[[object, bool], _Shape]] = lru_cache(maxsize=1_024)(_Shape)


def _dumps_its_fields(model: Any) -> bool:
    """Return True if `model_dump` has all of a model's fields as they are, and nothing else."""
    hooks = "model_dump", "__get_pydantic_core_schema__"
    own = [each for each in model.__mro__ if not each.__module__.startswith("pydantic.")]
    return (
        len(list_copied_fields(model)) == len(model.__pydantic_fields__)
        and model.model_config.get("extra") != "allow"
        and not model.__pydantic_root_model__
        and not any(name in vars(each) for each in own for name in hooks)
    )


def _describe_rows(
    shapes: dict[str, _Shape],
    names: Sequence[str],
    *,
    tag: str | int | None = None,
    tag_field: str | None = None,
    array_like: bool = False,
) -> _Packer:
    """Pack records into Structs, which are encoded like dicts and built much faster."""
    renamed = {f"field{index}": name for index, name in enumerate(names)}
    row = defstruct(
        "Row",
        [*renamed],
        rename=renamed,
        gc=False,
        tag=tag,
        tag_field=tag_field,
        array_like=array_like,
    )
    size = sum(map(len, names)) + len(names) + len(str(tag or ""))
    return partial(_pack_records, [(attrgetter(x), shapes[x]) for x in shapes], row, size)


# -- Packers ---------------------------------------------------------------------------------------


def _pack_scalars(encoder: ExactEncoder, column: Column, _depth: int) -> Column:
    """Big integers are not measured, because `encode_native` stops at the first."""
    if (kind := type(column[0])) is str or kind is bytes:
        encoder.count(sum(map(len, column)))
    if kind in ATOMS:
        return column
    for each in column if kind is Decimal else ():
        encoder.count(measure_scalar(each))
    return [*starmap(msgpack.Ext, map(encode_scalar, column))]


def _pack_members(encoder: ExactEncoder, column: Column, depth: int) -> Column:
    return encoder.pack_untyped([each.value for each in column], depth)


def _pack_sequences(
    shape: _Shape, build: _Builder, encoder: ExactEncoder, column: Column, depth: int
) -> Column:
    packed = shape.pack(encoder, items := encoder.open(column, depth), depth - 1)
    if packed is items and build is list:
        return column
    return [*map(build, map(islice, repeat(iter(packed)), map(len, column)))]


def _pack_dicts(
    key_shape: _Shape, value_shape: _Shape, encoder: ExactEncoder, column: Column, depth: int
) -> Column:
    keys, values = encoder.open(column, depth), encoder.open([*map(dict.values, column)], depth)
    packed_keys = key_shape.pack(encoder, keys, depth - 1)
    packed_values = value_shape.pack(encoder, values, depth - 1)
    encoder.may_collide |= not {str}.issuperset(map(type, packed_keys))
    if packed_keys is keys and packed_values is values:
        return column
    pairs = zip(packed_keys, packed_values, strict=True)
    return [*map(dict, map(islice, repeat(pairs), map(len, column)))]


def _pack_records(
    fields: Sequence[_Field],
    build: Callable[..., object],
    size: int,
    encoder: ExactEncoder,
    column: Column,
    depth: int,
) -> Column:
    check_depth(depth)
    encoder.count(size * len(column))
    parts = [shape.pack(encoder, [*map(read, column)], depth - 1) for read, shape in fields]
    return [*map(build, *parts)]


def _pack_tuples(
    fields: Sequence[_Field], encoder: ExactEncoder, column: Column, depth: int
) -> Column:
    if {*map(len, column)} != {len(fields)}:
        raise ValueError("a tuple has another length than its type")
    return _pack_records(fields, lambda *x: pack_tuple(x), len(fields), encoder, column, depth)


def _pack_typed_dicts(
    shapes: dict[str, _Shape], encoder: ExactEncoder, column: Column, depth: int
) -> Column:
    _find_shape(str, False).pack(encoder, encoder.open(column, depth), depth)
    (names,) = {*map(tuple, column)}  # the encoding keeps the order of each dict's keys
    fields = [(itemgetter(name), shapes[name]) for name in names]
    return _pack_records(
        fields, lambda *x: dict(zip(names, x, strict=True)), 0, encoder, column, depth
    )
