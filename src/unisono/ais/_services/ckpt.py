"""The checkpoint service (CKPT).

Writes are atomic. A checkpoint's maximum size is charged to its owner's quota at creation, so a
write never fails for lack of quota. Every node holds a replica; the active replica matters only for
collocated checkpoints. The requests are defined in `unisono.ais._wire.ckpt`.
"""

from contextlib import suppress
from typing import Final

from unisono._base.errors import CsError
from unisono.ais._limits import AIS_PARTS_MAX, AIS_SECTION_BYTES_MAX
from unisono.ais._services.checkpoint import (
    Checkpoint,
    Section,
    bytes_max,
    check_attributes,
    free_name,
    is_chosen,
)
from unisono.ais._services.collection import Collection, Handlers, Opening, SeriesHandlers
from unisono.ais._services.context import Context, Refused
from unisono.ais._services.policy import is_same
from unisono.ais._wire import ckpt as wire
from unisono.ais._wire.ckpt import CheckpointFlag, Update
from unisono.ais._wire.identity import ConnectionId, Right
from unisono.ais._wire.messages import DONE, DONE_ANSWER
from unisono.ais._wire.objects import END, Answer, Done, Kind, Opened, Quota, later

_RETENTION: Final = 0
_SECTION: Final = 1


class Checkpoints(Collection[Checkpoint]):
    """The collection of all checkpoints."""

    kind = Kind.CHECKPOINT
    record = Checkpoint

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self._expired: dict[int, list[bytes]] = {}
        """The expired sections of each checkpoint that trackers have not yet been notified of."""

    def handlers(self) -> Handlers:
        return {
            wire.OpenCheckpoint: self.open_checkpoint,
            wire.SetRetention: self.set_retention,
            wire.SetActiveReplica: self.set_active,
            wire.AskCheckpoint: self.status,
            wire.CreateSection: self.create,
            wire.DeleteSection: self.delete,
            wire.SetExpiration: self.set_expiration,
            wire.Write: self.write,
            wire.Overwrite: self.overwrite,
            wire.Read: self.read,
            wire.Iterate: self.iterate,
            wire.NextSection: self.next_section,
            wire.Synchronize: self.synchronize,
            wire.TrackSections: self.track,
        }

    def series_handlers(self) -> SeriesHandlers:
        return {wire.Overwrite: self.overwrite_all}

    # -- Opening and closing -----------------------------------------------------------------------

    def open_checkpoint(self, connection: ConnectionId, request: wire.OpenCheckpoint) -> Opened:
        """Open or create a checkpoint. Any attributes must match those of an existing one."""
        name, flags, attributes, policy, expect, timeout = request
        if not flags or flags & ~7:
            raise Refused(
                CsError.BAD_FLAGS,
                f"invalid open flags {flags:#x}: expected a combination of READ, WRITE and CREATE",
            )
        if bool(flags & CheckpointFlag.CREATE) != (attributes is not None):
            raise Refused(
                CsError.INVALID_PARAM,
                "attributes must be given if and only if the CREATE flag is set",
            )
        if attributes is not None:
            check_attributes(attributes)
        found = self.find(name)
        if timeout <= 0:
            raise Refused(CsError.TIMEOUT)
        self.check_open(connection)
        rights = Right.OPEN | (flags & 3) << 1  # maps the READ and WRITE flags to their rights
        if found is not None:
            self.check(connection, found, rights, expect, creating=attributes is not None)
            if attributes and attributes._replace(retention=0) != found.attributes._replace(
                retention=0
            ):
                raise Refused(CsError.EXIST, "checkpoint already exists with different attributes")
            self.context.begin()
        elif attributes is None:
            raise self.no_such(name)
        else:
            self.check_new(connection, name, policy, bytes_max(attributes))
            self.context.begin()
            sections = {b"": Section(b"", END, 0)} if attributes.sections_max == 1 else {}
            retention = attributes.retention
            found = self.add(
                connection, name, policy, attributes, retention, END, 0, sections, 0, {}, 0
            )
        found.kept_until = END
        self._set_deadline(found)
        return self.open(connection, found, flags, rights)

    def set_retention(self, connection: ConnectionId, request: wire.SetRetention) -> Done:
        """Set the retention time. Callers other than the owner need MANAGE, as it affects others."""
        found, _ = self._writable(connection, request.handle)
        if not is_same(self.who(connection), found.owner):
            self.check(connection, found, Right.MANAGE)
        if found.is_unlinked:
            raise Refused(
                CsError.BAD_OPERATION, "cannot set the retention time of an unlinked checkpoint"
            )
        if request.duration < 0:
            raise Refused(
                CsError.INVALID_PARAM, f"duration must not be negative, got {request.duration}"
            )
        self.context.begin()
        found.retention = request.duration
        return DONE

    def on_close(self, found: Checkpoint, handle: int) -> None:
        """Stop tracking, and deactivate the replica if its node has no other handle."""
        found.trackers.pop(handle, None)
        self._count_trackers(found)
        nodes = [each.connection.node for at, each in found.openings.items() if at != handle]
        if found.active not in nodes:
            found.active = 0

    def settle(self, found: Checkpoint) -> None:
        """Start the retention period once the last handle is closed."""
        super().settle(found)
        if found.ident in self.objects and not found.openings:
            found.kept_until = later(self.context.now, found.retention)
            self._set_deadline(found)

    def expire(self, found: Checkpoint, what: int, name: bytes) -> None:
        """Delete an expired section, or a checkpoint whose retention period has ended."""
        if what == _SECTION:
            found.memory_used -= len(found.sections.pop(name).data)
            self._expired.setdefault(found.ident, []).append(name)
        else:
            self.remove(found)

    def remove(self, found: Checkpoint) -> None:
        """Delete the checkpoint and cancel all of its deadlines."""
        super().remove(found)
        self.context.deadlines.cancel((self.kind, found.ident, _RETENTION, b""))
        for name in found.sections:
            self.context.deadlines.cancel((self.kind, found.ident, _SECTION, name))

    def _set_deadline(self, found: Checkpoint) -> None:
        self.context.deadlines.set((self.kind, found.ident, _RETENTION, b""), found.kept_until)

    def count(self, found: Checkpoint, sign: int) -> None:
        """Charge the checkpoint's maximum size to its owner's quota."""
        super().count(found, sign)
        self.context.use(found.owner, Quota.BYTES, sign * bytes_max(found.attributes))

    def index(self, found: Checkpoint) -> None:
        """Register the checkpoint and derive its deadlines from the stored times."""
        super().index(found)
        self._count_trackers(found)
        self._set_deadline(found)
        for name, section in found.sections.items():
            self.context.deadlines.set((self.kind, found.ident, _SECTION, name), section.expires)

    # -- Whole-checkpoint requests -----------------------------------------------------------------

    def set_active(self, connection: ConnectionId, request: wire.SetActiveReplica) -> Done:
        """Make the caller's node the active replica."""
        found, _ = self._writable(connection, request.handle)
        if not found.is_collocated:
            raise Refused(
                CsError.BAD_OPERATION,
                "only collocated checkpoints with asynchronous updates have an active replica",
            )
        self.context.begin()
        found.active = connection.node
        return DONE

    def status(
        self, connection: ConnectionId, request: wire.AskCheckpoint
    ) -> wire.CheckpointStatus:
        found, _ = self._opened(connection, request.handle, 0)
        attributes = found.attributes._replace(retention=found.retention)
        return wire.CheckpointStatus(attributes, len(found.sections), found.memory_used)

    def synchronize(self, connection: ConnectionId, request: wire.Synchronize) -> Done:
        """Succeed without further work: total order implies that earlier writes are applied."""
        found, _ = self._opened(connection, request.handle, CheckpointFlag.WRITE)
        if found.attributes.update & Update.ALL_REPLICAS:
            raise Refused(
                CsError.BAD_OPERATION,
                "cannot synchronize a checkpoint whose writes are already synchronous",
            )
        if request.timeout <= 0:
            raise Refused(CsError.TIMEOUT)
        self.context.begin()
        return DONE

    def track(self, connection: ConnectionId, request: wire.TrackSections) -> Done:
        """Enable or disable change notifications for a handle."""
        found, _ = self._opened(connection, request.handle, CheckpointFlag.READ)
        self.context.begin()
        found.trackers.pop(request.handle, None)
        if request.wanted:
            found.trackers[request.handle] = True
        self._count_trackers(found)
        return DONE

    def _count_trackers(self, found: Checkpoint) -> None:
        self.crowds[found.ident] = len(found.trackers)
        if not found.trackers:
            del self.crowds[found.ident]

    # -- Sections ----------------------------------------------------------------------------------

    def create(self, connection: ConnectionId, request: wire.CreateSection) -> wire.SectionName:
        """Create a section, generating a name if none is given."""
        found, _ = self._opened(connection, request.handle, CheckpointFlag.WRITE)
        _, name, expires, data = request
        attributes = found.attributes
        if len(name) > attributes.section_name_bytes_max:
            raise Refused(
                CsError.INVALID_PARAM,
                f"section name too long: {len(name)} bytes (maximum "
                f"{attributes.section_name_bytes_max})",
            )
        if expires <= self.context.now:
            raise Refused(CsError.INVALID_PARAM, f"expiration time {expires} is in the past")
        if attributes.sections_max == 1 or name in found.sections:
            raise Refused(CsError.EXIST, "section already exists")
        if len(found.sections) >= attributes.sections_max:
            raise Refused(
                CsError.NO_SPACE, f"too many sections (maximum {attributes.sections_max})"
            )
        self._check_size(found, b"", len(data), CsError.NO_SPACE)
        number = 0 if name else free_name(found)
        self.context.begin()
        if number:
            name, found.numbered = b"%d" % number, number
        found.sections[name] = Section(b"", expires, 0)
        self._store(found, name, data)
        self.context.deadlines.set((self.kind, found.ident, _SECTION, name), expires)
        self._tell(found, name, but=request.handle)
        return wire.SectionName(name)

    def delete(self, connection: ConnectionId, request: wire.DeleteSection) -> Done:
        found, _ = self._named(connection, request.handle, request.section)
        self.context.begin()
        found.memory_used -= len(found.sections.pop(request.section).data)
        self.context.deadlines.cancel((self.kind, found.ident, _SECTION, request.section))
        self._tell(found, request.section, but=request.handle)
        return DONE

    def set_expiration(self, connection: ConnectionId, request: wire.SetExpiration) -> Done:
        """Set a section's expiration time. A time in the past expires it after this operation."""
        found, section = self._named(connection, request.handle, request.section)
        self.context.begin()
        section.expires = request.expires
        key = self.kind, found.ident, _SECTION, request.section
        self.context.deadlines.set(key, request.expires)
        return DONE

    def write(self, connection: ConnectionId, request: wire.Write) -> Done:
        """Write all parts in order, or none if any part is invalid."""
        found, _ = self._opened(connection, request.handle, CheckpointFlag.WRITE)
        if not 0 < len(request.parts) <= AIS_PARTS_MAX:
            raise Refused(
                CsError.INVALID_PARAM,
                f"invalid number of write parts {len(request.parts)}: expected 1 to "
                f"{AIS_PARTS_MAX}",
            )
        sizes: dict[bytes, int] = {}
        for index, (name, offset, data) in enumerate(request.parts):
            section = found.sections.get(name)
            if section is None:
                raise Refused(CsError.NOT_EXIST, "section does not exist", index)
            end = offset + len(data)
            if not data or offset < 0 or end > found.attributes.section_bytes_max:
                raise Refused(
                    CsError.INVALID_PARAM,
                    f"invalid write of {len(data)} bytes at offset {offset}: expected a "
                    f"non-empty range within {found.attributes.section_bytes_max} bytes",
                    index,
                )
            sizes[name] = max(sizes.get(name, len(section.data)), end)
        grown = sum(size - len(found.sections[name].data) for name, size in sizes.items())
        if found.memory_used + grown > found.attributes.size:
            raise Refused(
                CsError.NO_RESOURCES, f"checkpoint is full (maximum {found.attributes.size} bytes)"
            )
        self.context.begin()
        found.memory_used += grown
        for name, offset, data in request.parts:
            section = found.sections[name]
            stored = section.open_data()
            stored.extend(bytes(max(0, offset - len(stored))))
            stored[offset : offset + len(data)] = data
            section.updated = self.context.now
        self._tell(found, *sizes, but=request.handle)
        return Done(len(request.parts))

    def overwrite(self, connection: ConnectionId, request: wire.Overwrite) -> Done:
        found, _ = self._opened(connection, request.handle, CheckpointFlag.WRITE)
        self._overwrite(found, *request)
        return DONE

    def overwrite_all(
        self, connection: ConnectionId, first: wire.Overwrite, strings: list[bytes]
    ) -> list[Answer]:
        """Overwrite a series of sections, stopping before the first request that fails."""
        found, _ = self._opened(connection, first.handle, CheckpointFlag.WRITE)
        answers: list[Answer] = []
        with suppress(Refused):
            pairs = zip(strings[::2], strings[1::2], strict=True)
            for name, data in ((first.section, first.data), *pairs):
                self._overwrite(found, first.handle, name, data)
                answers.append(DONE_ANSWER)
        return answers

    def _overwrite(self, found: Checkpoint, handle: int, name: bytes, data: bytes) -> None:
        section = self._section(found, name)
        self._check_size(found, section.data, len(data), CsError.NO_RESOURCES)
        self.context.begin()
        self._store(found, name, data)
        if found.trackers:
            self._tell(found, name, but=handle)

    def read(self, connection: ConnectionId, request: wire.Read) -> wire.ReadData:
        found, _ = self._opened(connection, request.handle, CheckpointFlag.READ)
        if len(request.ranges) > AIS_PARTS_MAX:
            raise Refused(
                CsError.INVALID_PARAM,
                f"too many read ranges: {len(request.ranges)} (maximum {AIS_PARTS_MAX})",
            )
        answers, total = [], 0
        for index, (name, offset, size) in enumerate(request.ranges):
            section = found.sections.get(name)
            if section is None:
                raise Refused(CsError.NOT_EXIST, "section does not exist", index)
            if not 0 <= offset <= len(section.data) or size < 0:
                raise Refused(
                    CsError.INVALID_PARAM,
                    f"invalid read of {size} bytes at offset {offset}: the section has "
                    f"{len(section.data)} bytes",
                    index,
                )
            answers.append(bytes(section.data[offset : offset + size]))
            total += len(answers[-1])
            if total > AIS_SECTION_BYTES_MAX:
                raise Refused(
                    CsError.TOO_BIG,
                    f"read too large: {total} bytes (maximum {AIS_SECTION_BYTES_MAX})",
                    index,
                )
        return wire.ReadData(tuple(answers))

    # -- Iteration. The client holds the iterator state, so the service cannot leak any. -----------

    def iterate(self, connection: ConnectionId, request: wire.Iterate) -> wire.SectionNames:
        """Return the current names of the matching sections."""
        found, _ = self._opened(connection, request.handle, CheckpointFlag.READ)
        _, chosen, time = request
        names = (name for name, each in found.sections.items() if is_chosen(each, chosen, time))
        return wire.SectionNames(tuple(names))

    def next_section(
        self, connection: ConnectionId, request: wire.NextSection
    ) -> wire.SectionStatus:
        """Return the status of the first listed section that still exists."""
        found, _ = self._opened(connection, request.handle, CheckpointFlag.READ)
        for position, name in enumerate(request.sections[:AIS_PARTS_MAX]):
            if section := found.sections.get(name):
                size = len(section.data)
                return wire.SectionStatus(
                    name, section.expires, size, section.updated, position=position
                )
        raise Refused(CsError.NO_SECTIONS)

    # -- Shared checks -----------------------------------------------------------------------------

    def _writable(self, connection: ConnectionId, handle: int) -> tuple[Checkpoint, Opening]:
        found, opening = self.opening(connection, handle)
        if not opening.flags & CheckpointFlag.WRITE:
            raise Refused(CsError.ACCESS, "checkpoint was not opened for writing")
        return found, opening

    def _opened(
        self, connection: ConnectionId, handle: int, flag: int
    ) -> tuple[Checkpoint, Opening]:
        """Resolve a handle that was opened with `flag` and whose data is accessible."""
        found, opening = self.opening(connection, handle)
        if flag & ~opening.flags:
            raise Refused(
                CsError.ACCESS,
                f"checkpoint was not opened with the {CheckpointFlag(flag).name} flag",
            )
        if found.is_collocated and not found.active:
            raise Refused(
                CsError.NOT_EXIST, "collocated checkpoint has no active replica: set one first"
            )
        return found, opening

    def _section(self, found: Checkpoint, name: bytes) -> Section:
        if name not in found.sections:
            raise Refused(CsError.NOT_EXIST, "section does not exist")
        return found.sections[name]

    def _named(
        self, connection: ConnectionId, handle: int, name: bytes
    ) -> tuple[Checkpoint, Section]:
        """Resolve a writable section that may be deleted or expire."""
        found, _ = self._opened(connection, handle, CheckpointFlag.WRITE)
        if not name:
            raise Refused(CsError.INVALID_PARAM, "the unnamed section cannot be deleted or expire")
        return found, self._section(found, name)

    def _store(self, found: Checkpoint, name: bytes, data: bytes) -> None:
        section = found.sections[name]
        found.memory_used += len(data) - len(section.data)
        section.data, section.updated = data, self.context.now

    def _check_size(self, found: Checkpoint, old: bytes, size: int, error: CsError) -> None:
        if size > found.attributes.section_bytes_max:
            raise Refused(
                CsError.INVALID_PARAM,
                f"section data too large: {size} bytes (maximum "
                f"{found.attributes.section_bytes_max})",
            )
        if found.memory_used - len(old) + size > found.attributes.size:
            raise Refused(error, f"checkpoint is full (maximum {found.attributes.size} bytes)")

    def _tell(self, found: Checkpoint, *names: bytes, but: int = 0) -> None:
        for handle in found.trackers:
            if handle != but:
                to = found.openings[handle].connection
                self.context.notify(to, wire.SectionsChanged(handle, names))

    def tell_expired(self) -> None:
        """Send one notification per checkpoint for all sections that have just expired.

        Thousands can expire together. If there are too many to list, the notification has no names.
        """
        expired, self._expired = self._expired, {}
        for ident, names in expired.items():
            if found := self.objects.get(ident):
                self._tell(found, *names if len(names) <= AIS_PARTS_MAX else ())
