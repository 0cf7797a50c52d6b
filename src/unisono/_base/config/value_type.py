"""The types of values, which configuration keys share with CMAP and its clients."""

from enum import IntEnum


class ValueType(IntEnum):
    """The type of a CMAP value (cmap_value_types_t)."""

    INT8 = 1
    UINT8 = 2
    INT16 = 3
    UINT16 = 4
    INT32 = 5
    UINT32 = 6
    INT64 = 7
    UINT64 = 8
    FLOAT = 9
    DOUBLE = 10
    STRING = 11
    BINARY = 12
