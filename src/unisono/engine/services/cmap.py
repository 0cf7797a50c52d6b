"""The CMAP service: key-value maps of this node's configuration and statistics.

Values written by clients take precedence over computed keys, which take precedence over the
configuration file. A write to a key that backs a setting is validated as if it were in the file,
and is in effect by the time the client gets its reply. No write can terminate the daemon. The
module `cmap_keys` supplies the values.

See cmap_keys(7), Corosync's exec/cmap.c, exec/icmap.c and exec/stats.c, and the dump functions in
its exec/main.c.
"""

from collections import Counter
from itertools import chain
from json import dumps
from typing import Final

from unisono._base.config.directive import U8
from unisono._base.config.value_type import ValueType
from unisono._base.control import DumpReport, DumpRequested
from unisono._base.errors import CsError, WireError
from unisono._base.limits import CMAP_VALUE_BYTES_MAX
from unisono._base.log_events import LogEvent
from unisono.engine.config.key_map import runtime_directive
from unisono.engine.config.settings import AccessSettings
from unisono.engine.limits import CMAP_LISTED_KEYS_PER_USER_MAX, ITERATIONS_PER_CLIENT_MAX
from unisono.engine.ring_interface import ReformRing
from unisono.engine.services.cfg import Cfg
from unisono.engine.services.cmap_keys import (
    CmapClient,
    ComputedKeys,
    Provider,
    Statistics,
    Tracker,
    Trackers,
    Value,
    WrittenKeys,
)
from unisono.engine.services.config_version import ConfigVersion
from unisono.engine.services.service import Handler, Role, ServiceContext
from unisono.engine.services.votequorum import Votequorum
from unisono.engine.wire.ipc import cmap as ipc
from unisono.engine.wire.ipc.cmap import KEY_BYTES_MAX, Map, Request, Response, Track
from unisono.engine.wire.ipc.qb import encode_status

NAME_BYTES_MIN: Final = 3
_NAME_CHARACTERS: Final = frozenset(
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789._/:-"
)
_READ_ONLY_PREFIXES: Final = (
    "internal_configuration.",
    "runtime.services.",
    "runtime.config.",
    "runtime.totem.",
    "uidgid.config.",
    "system.",
    "nodelist.",
    "resources.system.",
    "resources.watchdog",
)
_READ_ONLY: Final = frozenset(
    (
        *(
            f"totem.{key}"
            for key in (
                "crypto_cipher", "crypto_hash", "crypto_model", "keyfile", "key", "secauth",
                "ip_version", "ip_dscp", "transport", "cluster_name", "netmtu", "threads",
                "version", "nodeid", "clear_node_high_bit",
            )
        ),
        *(
            f"quorum.{key}"
            for key in (
                "allow_downscale", "wait_for_all", "last_man_standing",
                "last_man_standing_window", "expected_votes_tracking", "auto_tie_breaker",
                "auto_tie_breaker_node",
            )
        ),
        "config.reload_in_progress",
        "config.totemconfig_reload_in_progress",
    )
)  # fmt: skip
_ADMIN_PREFIXES: Final = (
    "cfg.",
    "config.",
    "logging.",
    "quorum.",
    "runtime.",
    "stats.",
    "totem.",
    "uidgid.",
)
_DUMP_KEY: Final = "runtime.blackbox.dump_flight_data"
_DUMP_STATE_KEY: Final = "runtime.blackbox.dump_state"
_FORCE_GATHER_KEY: Final = "runtime.force_gather"
_UIDGID_PREFIX: Final = "uidgid."
_CANCEL_WAIT_KEY: Final = "quorum.cancel_wait_for_all"
_TRACK_FLAGS: Final = int(Track.ADD | Track.MODIFY | Track.DELETE | Track.PREFIX)


class Cmap(ConfigVersion):
    """The service behind libcmap, which serves the configuration and statistics maps."""

    connection = CmapClient

    def __init__(self, context: ServiceContext) -> None:
        super().__init__(context)
        self.requests = {
            Request.SET: Handler(self._on_set, Role.WRITE, Response.SET),
            Request.DELETE: Handler(self._on_delete, Role.WRITE, Response.DELETE),
            Request.GET: Handler(self._on_get),
            Request.ADJUST_INT: Handler(self._on_adjust_int, Role.WRITE, Response.ADJUST_INT),
            Request.ITER_INIT: Handler(self._on_iter_init),
            Request.ITER_NEXT: Handler(self._on_iter_next),
            Request.ITER_FINALIZE: Handler(self._on_iter_finalize),
            Request.TRACK_ADD: Handler(self._on_track_add),
            Request.TRACK_DELETE: Handler(self._on_track_delete),
            Request.SET_CURRENT_MAP: Handler(self._on_set_current_map),
        }
        self._providers = ComputedKeys(self).providers
        self._written = WrittenKeys()
        self._buffered_entries: Counter[int] = Counter()
        """The number of entries buffered in open iterations, by uid."""
        self._trackers = Trackers(lambda: self.read(Map.ICMAP, ""))
        self.statistics = Statistics(context)
        context.key = self._key
        context.keys_changed = self._keys_changed

    def provide(self, prefix: str, provider: Provider) -> None:
        """Register `provider` as the source of the keys that start with `prefix`."""
        self._providers[prefix] = provider

    def read(self, map_id: Map, prefix: str) -> dict[str, Value]:
        """Return the entries of a map whose keys start with `prefix`.

        Only the providers whose prefix overlaps with `prefix` are called.
        """
        if map_id is Map.STATS:
            return self.statistics.read(prefix)
        computed = self._compute(prefix)
        names = chain(self.context.settings.keys, computed, self._written.values)
        found = ((name, self._merge(name, computed)) for name in names if name.startswith(prefix))
        return {name: value for name, value in found if value is not None}

    def get(self, map_id: Map, name: str) -> Value | None:
        """Return the value of one key, without visiting the configured and written ones."""
        if map_id is Map.STATS:
            return self.statistics.read(name).get(name)
        return self._merge(name, {} if name in self._written.values else self._compute(name))

    def _compute(self, prefix: str) -> dict[str, Value]:
        """Return the computed keys that start with `prefix`, and possibly others."""
        return {
            name: (kind, value)
            for start, provider in self._providers.items()
            if start.startswith(prefix) or prefix.startswith(start)
            for name, kind, value in provider()
        }

    def _merge(self, name: str, computed: dict[str, Value]) -> Value | None:
        """Return a key's value from the source that takes precedence."""
        if name in self._written.deleted:
            return None
        key = self.context.settings.keys.get(name)
        configured = None if key is None else (key.kind, key.value)
        return self._written.values.get(name) or computed.get(name) or configured

    def _key(self, name: str) -> float | str | bytes | None:
        result = self.get(Map.ICMAP, name)
        return None if result is None else result[1]

    def disconnected(self, connection: CmapClient) -> None:
        """Release the client's iterations and trackers."""
        self._buffered_entries[connection.credentials.uid] -= sum(
            map(len, connection.iterations.values())
        )
        trackers = self._trackers_for(connection)
        for handle in trackers.handles_of(connection):
            trackers.remove(handle)

    # -- change notifications ----------------------------------------------------------------------

    def _keys_changed(self, prefix: str) -> None:
        if prefix.startswith("stats."):  # clients or links came or went; values are polled
            self.statistics.trackers.notify_changes(Track.ADD | Track.DELETE)
        else:
            self._trackers.notify_changes()

    def sync_init(self, survivors: frozenset[int]) -> None:
        """Notify trackers of the changed membership keys."""
        super().sync_init(survivors)  # type: ignore[arg-type]  # node ids
        self._trackers.notify_changes()

    def quorum_known(self) -> None:
        """Notify trackers of the changed vote and version keys."""
        self._trackers.notify_changes()

    def reconfigure(self) -> None:
        """Discard client overrides of keys in the reloaded file, and notify trackers."""
        super().reconfigure()
        self._written.discard_overrides(set(self.context.settings.keys))
        self._update_access()
        self._trackers.notify_changes()

    # -- writing -----------------------------------------------------------------------------------

    def _on_set(self, client: CmapClient, message: memoryview) -> bytes | None:
        try:
            request = ipc.decode_set(message)
        except ipc.NameTooLong:
            return encode_status(Response.SET, CsError.NAME_TOO_LONG)
        if not is_valid_name(request.key):
            return encode_status(Response.SET, CsError.NAME_TOO_LONG)
        try:
            kind = ValueType(request.type)
            value = kind, ipc.decode_value(kind, request.value, "surrogateescape")
        except (ValueError, WireError):
            return encode_status(Response.SET, CsError.INVALID_PARAM)
        error = self._write(client, request.key.decode(), value, Response.SET)
        return None if error is None else encode_status(Response.SET, error)

    def _on_delete(self, client: CmapClient, message: memoryview) -> bytes | None:
        try:
            name = ipc.decode_key_request(message).decode("ascii", "replace")
        except ipc.NameTooLong:
            return encode_status(Response.DELETE, CsError.NAME_TOO_LONG)
        error: CsError | None = CsError.NOT_EXIST
        if client.map is Map.STATS:
            error = CsError.ACCESS
        elif self.get(Map.ICMAP, name):
            error = self._write(client, name, None, Response.DELETE)
        return None if error is None else encode_status(Response.DELETE, error)

    def _on_adjust_int(self, client: CmapClient, message: memoryview) -> bytes | None:
        try:
            key, step = ipc.decode_adjust_int(message)
        except ipc.NameTooLong:
            return encode_status(Response.ADJUST_INT, CsError.NAME_TOO_LONG)
        name = key.decode("ascii", "replace")
        if client.map is Map.STATS:
            return encode_status(Response.ADJUST_INT, CsError.ACCESS)
        kind, value = self.get(Map.ICMAP, name) or (None, 0)
        if kind is None:
            return encode_status(Response.ADJUST_INT, CsError.NOT_EXIST)
        if not isinstance(value, int):
            return encode_status(Response.ADJUST_INT, CsError.INVALID_PARAM)
        total = ipc.wrap(kind, value + step)
        error = self._write(client, name, (kind, total), Response.ADJUST_INT)
        return None if error is None else encode_status(Response.ADJUST_INT, error)

    def _write(
        self, client: CmapClient, name: str, value: Value | None, response: Response
    ) -> CsError | None:
        """Set a key, or delete it if `value` is None.

        Return the result, or None if the reply is deferred.
        """
        role = role_to_write(name)
        if role not in client.roles:
            return CsError.ACCESS
        if client.map is Map.STATS:
            return self.statistics.write(name)
        if name == _DUMP_KEY:
            self.context.effects.append(DumpRequested(client.client, response, for_libqb=True))
            return None
        if name == _DUMP_STATE_KEY:
            state = dumps(self.context.status(), separators=(",", ":"))
            self.context.on_log(LogEvent.STATE_RECORDED, text=state)
            return CsError.OK
        if name == _FORCE_GATHER_KEY:
            self.context.effects.append(ReformRing())
            return CsError.OK
        if name == _CANCEL_WAIT_KEY and value is not None and value[1]:  # a trigger, never stored
            self.context.find(Votequorum).cancel_wait_for_all()
            return CsError.OK
        row = runtime_directive(name)
        if row is not None:
            if value is not None and value[0] is not row.kind:
                return CsError.INVALID_PARAM
            text = None if value is None else str(value[1])
            self.context.find(Cfg).reload.write(
                name, text, lambda error: self._finish_write(client, response, error)
            )
            return None
        if value is None:
            self._written.delete(name, in_file=name in self.context.settings.keys)
        elif (error := self._written.put(name, value, client.credentials.uid)) is not CsError.OK:
            return error
        if name.startswith(_UIDGID_PREFIX):
            self._update_access()
        if self._trackers:
            self._trackers.notify_change(name, self.get(Map.ICMAP, name))
        return CsError.OK

    def _finish_write(self, client: CmapClient, response: Response, error: CsError) -> None:
        self.context.reply(client.client, encode_status(response, error))

    def on_dumped(self, client: CmapClient, report: DumpReport) -> None:
        """Send the result of a blackbox dump to the client that requested it."""
        self.context.reply(client.client, encode_status(report.request, report.error))

    def _update_access(self) -> None:
        """Recompute client access from the file and the `uidgid.uid.N` and `uidgid.gid.N` keys."""
        numbers: dict[str, set[int]] = {"uid": set(), "gid": set()}
        for name, value in self._written.values.items():
            kind, _, number = name.removeprefix(_UIDGID_PREFIX).partition(".")
            if name.startswith(_UIDGID_PREFIX) and kind in numbers and value[0] is U8 and value[1]:
                numbers[kind].update(map(int, filter(str.isdigit, [number])))
        access = self.context.settings.access
        self.context.access = AccessSettings(
            uids=access.uids | numbers["uid"], gids=access.gids | numbers["gid"]
        )

    # -- tracking ----------------------------------------------------------------------------------

    def _trackers_for(self, client: CmapClient) -> Trackers:
        """Return the trackers of the client's map. A client cannot switch maps while it tracks."""
        return self.statistics.trackers if client.map is Map.STATS else self._trackers

    def _on_track_add(self, client: CmapClient, message: memoryview) -> bytes:
        try:
            request = ipc.decode_track_add(message)
        except ipc.NameTooLong:
            return ipc.encode_track_add_reply(0, CsError.NAME_TOO_LONG)
        if request.flags & ~_TRACK_FLAGS:
            return ipc.encode_track_add_reply(0, CsError.INVALID_PARAM)
        # corosync-notifyd tracks each link separately, and exits if it cannot.
        links = self.context.find(Cfg).link_states() if client.map is Map.STATS else {}
        if self._trackers_for(client).is_full(client, extra=sum(map(len, links.values()))):
            return ipc.encode_track_add_reply(0, CsError.NO_RESOURCES)
        name, flags = request.key.decode("ascii", "replace"), Track(request.flags)
        if not name:
            flags |= Track.PREFIX
        add = self.statistics.track if client.map is Map.STATS else self._trackers.add
        handle = add(Tracker(client, name, flags, request.token))
        if handle is None:
            return ipc.encode_track_add_reply(0, CsError.EXIST)
        return ipc.encode_track_add_reply(handle)

    def _on_track_delete(self, client: CmapClient, message: memoryview) -> bytes:
        handle = ipc.decode_track_delete(message)
        trackers = self._trackers_for(client)
        if handle not in trackers.handles_of(client):
            return ipc.encode_track_delete_reply(0, CsError.BAD_HANDLE)
        tracker = trackers.remove(handle)
        assert tracker is not None
        return ipc.encode_track_delete_reply(tracker.token)

    # -- reading -----------------------------------------------------------------------------------

    def _on_get(self, client: CmapClient, message: memoryview) -> bytes:
        try:
            key, buffer_bytes = ipc.decode_get(message)
        except ipc.NameTooLong:
            return ipc.encode_get_failure(CsError.NAME_TOO_LONG)
        name = key.decode("ascii", "replace")
        result = self.get(client.map, name)
        if result is None:
            return ipc.encode_get_failure(CsError.NOT_EXIST)
        kind, value = result[0], ipc.encode_value(*result)
        if buffer_bytes and buffer_bytes < len(value):
            return ipc.encode_get_failure(CsError.INVALID_PARAM)
        return ipc.encode_get_reply(kind, value, min(buffer_bytes, CMAP_VALUE_BYTES_MAX))

    def _on_iter_init(self, client: CmapClient, message: memoryview) -> bytes:
        try:
            prefix = ipc.decode_iter_init(message)
        except ipc.NameTooLong:
            return ipc.encode_iter_init_reply(0, CsError.NAME_TOO_LONG)
        if len(client.iterations) >= ITERATIONS_PER_CLIENT_MAX:
            return ipc.encode_iter_init_reply(0, CsError.NO_RESOURCES)
        result = self.read(client.map, prefix.decode("ascii", "replace"))
        uid = client.credentials.uid
        if self._buffered_entries[uid] + len(result) > CMAP_LISTED_KEYS_PER_USER_MAX:
            return ipc.encode_iter_init_reply(0, CsError.NO_RESOURCES)
        self._buffered_entries[uid] += len(result)
        handle = next(client.handles)
        client.iterations[handle] = [
            (name, kind, len(ipc.encode_value(kind, value)))
            for name, (kind, value) in sorted(result.items(), reverse=True)
        ]
        return ipc.encode_iter_init_reply(handle)

    def _on_iter_next(self, client: CmapClient, message: memoryview) -> bytes:
        entries = client.iterations.get(ipc.decode_iter_handle(message))
        if entries is None:
            return ipc.encode_iter_next_reply(error=CsError.BAD_HANDLE)
        if not entries:
            return ipc.encode_iter_next_reply(error=CsError.NO_SECTIONS)
        name, kind, value_bytes = entries.pop()
        self._buffered_entries[client.credentials.uid] -= 1
        return ipc.encode_iter_next_reply(name.encode(), value_bytes, kind)

    def _on_iter_finalize(self, client: CmapClient, message: memoryview) -> bytes:
        result = client.iterations.pop(ipc.decode_iter_handle(message), None)
        self._buffered_entries[client.credentials.uid] -= len(result or ())
        error = CsError.OK if result is not None else CsError.BAD_HANDLE
        return encode_status(Response.ITER_FINALIZE, error)

    def _on_set_current_map(self, client: CmapClient, message: memoryview) -> bytes:
        number = ipc.decode_set_current_map(message)
        if client.iterations or self._trackers_for(client).handles_of(client):
            return encode_status(Response.SET_CURRENT_MAP, CsError.BUSY)
        if number not in (Map.ICMAP, Map.STATS):
            return encode_status(Response.SET_CURRENT_MAP, CsError.NOT_EXIST)
        client.map = Map(number)
        return encode_status(Response.SET_CURRENT_MAP, CsError.OK)


def is_valid_name(name: bytes) -> bool:
    """Return True if a key's name has a valid length and only permitted characters.

    See icmap_is_valid_name_char in Corosync's exec/icmap.c.
    """
    return NAME_BYTES_MIN <= len(name) <= KEY_BYTES_MAX and _NAME_CHARACTERS.issuperset(name)


def role_to_write(name: str) -> Role | None:
    """Return the role required to set or delete a key, or None if it is read-only.

    Keys that are read-only in Corosync are read-only here. So are the watchdog keys, so that no
    client can reset the host. Keys that affect the daemon require the ADMIN role, whereas Corosync
    lets any connected client write them. See the calls of icmap_set_ro_access in Corosync's
    exec/cmap.c and exec/votequorum.c.
    """
    if name in _READ_ONLY or name.startswith(_READ_ONLY_PREFIXES):
        return None
    return Role.ADMIN if name.startswith(_ADMIN_PREFIXES) else Role.WRITE
