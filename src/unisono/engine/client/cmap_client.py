"""A blocking client of CMAP, the daemon's key-value store, and the settings that it reveals.

`CmapClient` corresponds to Corosync's lib/cmap.c. The functions look up the node list and the
timeouts of a running daemon, which need only speak libqb. See the nodelist keys in cmap_keys(7).
"""

import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from unisono._base.config.value_type import ValueType
from unisono._base.errors import ClusterError, CsError, UsageError
from unisono.engine.client.instance import Instance
from unisono.engine.client.service import CALL_SECONDS_MAX, Service, check
from unisono.engine.wire.ipc import cmap

TYPE_NAMES: Final = {
    "i8": ValueType.INT8,
    "u8": ValueType.UINT8,
    "i16": ValueType.INT16,
    "u16": ValueType.UINT16,
    "i32": ValueType.INT32,
    "u32": ValueType.UINT32,
    "i64": ValueType.INT64,
    "u64": ValueType.UINT64,
    "flt": ValueType.FLOAT,
    "dbl": ValueType.DOUBLE,
    "str": ValueType.STRING,
    "bin": ValueType.BINARY,
}
"""Value types by the names that corosync-cmapctl uses."""
_NAMES: Final = {int(kind): name for name, kind in TYPE_NAMES.items()}
_NODE_LIST: Final = "nodelist.node."
_ADDRESS_KEY: Final = r"ring\d+_addr"


class Value(NamedTuple):
    """A CMAP value, consisting of its type code and its encoded bytes."""

    kind: int
    raw: bytes

    @property
    def type_name(self) -> str:
        """The name of the type, such as "u32", or its number if the type is unknown."""
        return _NAMES.get(self.kind, str(self.kind))

    @property
    def content(self) -> int | float | str | bytes:
        """The decoded value. Raises WireError if the length does not match the type."""
        return cmap.decode_value(self.kind, self.raw)


class CmapClient(Service):
    """A connection to one of the daemon's CMAP maps.

    Methods raise ServiceError if the daemon rejects a request.
    """

    def __init__(self, instance: Instance = None, map_id: cmap.Map = cmap.Map.ICMAP) -> None:
        super().__init__("cmap", instance)
        if map_id is not cmap.Map.ICMAP:
            self.execute(cmap.encode_set_current_map(map_id))

    def get(self, key: str) -> Value:
        """Return the value of `key`, which must exist."""
        request = cmap.encode_get(key.encode(errors="surrogateescape"), cmap.VALUE_BYTES_MAX)
        reply = self._decode(cmap.decode_get_reply, self.call(request))
        check(reply.error)
        return Value(reply.type, reply.value)

    def find(self, key: str) -> int | float | str | bytes | None:
        """Return the decoded value of `key`, or None if the key does not exist."""
        try:
            return self.get(key).content
        except ClusterError as error:
            if error.code is CsError.NOT_EXIST:
                return None
            raise

    def text(self, key: str) -> str | None:
        """Return the value of `key` if it exists and is a string, or None otherwise."""
        value = self.find(key)
        return value if isinstance(value, str) else None

    def number(self, key: str) -> int | None:
        """Return the value of `key` if it exists and is an integer, or None otherwise."""
        value = self.find(key)
        return value if isinstance(value, int) else None

    def keys(self, prefix: str = "") -> Iterator[str]:
        """Iterate over the keys that start with `prefix`, in the daemon's order."""
        init_request = cmap.encode_iter_init(prefix.encode(errors="surrogateescape"))
        handle = self.query(init_request, cmap.decode_iter_init_reply)
        try:
            while True:
                request = cmap.encode_iter_next(handle)
                reply = self._decode(cmap.decode_iter_next_reply, self.call(request))
                if reply.error == CsError.NO_SECTIONS:
                    return
                check(reply.error)
                yield reply.key.decode(errors="surrogateescape")
        finally:
            if not self._client.closed:  # an abandoned generator may outlive the connection
                self.execute(cmap.encode_iter_finalize(handle))

    def items(self, prefix: str = "") -> Iterator[tuple[str, Value]]:
        """Iterate over the entries whose keys start with `prefix`, skipping deleted ones."""
        for key in self.keys(prefix):
            try:
                value = self.get(key)
            except ClusterError as error:
                if error.code is CsError.NOT_EXIST:
                    continue
                raise
            yield key, value

    def set(self, key: str, value: Value, seconds: float = CALL_SECONDS_MAX) -> None:
        """Set `key` to `value`, waiting up to `seconds` for the reply."""
        self.execute(cmap.encode_set(key.encode(errors="surrogateescape"), *value), seconds)

    def delete(self, key: str, seconds: float = CALL_SECONDS_MAX) -> None:
        """Delete `key`, waiting up to `seconds` for the reply."""
        self.execute(cmap.encode_delete(key.encode(errors="surrogateescape")), seconds)

    def track(self, key: str, flags: cmap.Track) -> int:
        """Subscribe to the changes of `key` that `flags` selects, and return a handle."""
        request = cmap.encode_track_add(key.encode(errors="surrogateescape"), flags, 0)
        return self.query(request, cmap.decode_track_reply)

    def untrack(self, handle: int) -> None:
        """Cancel a subscription."""
        self.query(cmap.encode_track_delete(handle), cmap.decode_track_reply)

    def changes(self) -> Iterator[cmap.Change]:
        """Yield the change notifications that have arrived, without blocking."""
        while (event := self.read_event()) is not None:
            yield self._decode(cmap.decode_notify, event)[1]


# -- Nodes and timeouts of a running daemon --------------------------------------------------------


class ListedNode(NamedTuple):
    """An entry of the node list."""

    node: int
    """The node ID, or 0 if the entry has none."""
    name: str
    """The name, or "" if the entry has none."""
    addresses: tuple[str, ...]
    """The configured address or host name of each link."""


def read_node_list(instance: Instance) -> list[ListedNode]:
    """Return the entries of the daemon's node list. The call blocks."""
    entries: dict[str, dict[str, Any]] = {}
    with CmapClient(instance) as keys:
        for key, value in keys.items(_NODE_LIST):
            position, _, name = key.removeprefix(_NODE_LIST).partition(".")
            entries.setdefault(position, {})[name] = value.content
    return [
        ListedNode(
            int(entry.get("nodeid", 0)),
            str(entry.get("name", "")),
            tuple(str(entry[key]) for key in sorted(entry) if re.fullmatch(_ADDRESS_KEY, key)),
        )
        for entry in entries.values()
    ]


def node_names(keys: CmapClient) -> dict[int | None, str | None]:
    """Return the names in the node list by node ID. A node without a name has None."""
    return {
        keys.number(key): keys.text(key.removesuffix("nodeid") + "name")
        for key in keys.keys(_NODE_LIST)
        if key.endswith(".nodeid")
    }


def count_configured_nodes(instance: Instance) -> int:
    """Return the length of the node list, or else the expected votes. The call blocks.

    The size of the current ring would not do: each partition would start a cluster of its own.
    """
    count: int | None = len(read_node_list(instance))
    if not count:
        with CmapClient(instance) as cmap:
            count = cmap.number("quorum.expected_votes")
    if not count:
        raise UsageError(
            "the daemon has no node list: pass the number of members as `voters` or --size"
        )
    return count


def read_failure_detection_ms(instance: Instance) -> int:
    """Return the token timeout plus the consensus timeout, or 0 if unknown. The call blocks."""
    with CmapClient(instance) as cmap:
        return sum(
            cmap.number(f"runtime.config.totem.{key}") or 0 for key in ("token", "consensus")
        )
