"""A remote client's copies of the objects that it follows."""

from unisono._base.errors import StorageError, WireError
from unisono.replicated._client.remote.wire import Applied, SnapshotChunk
from unisono.replicated._client.session import LOG
from unisono.replicated._log.protocol.log import ViewRecord
from unisono.replicated._log.protocol.snapshot import RecordAssembler
from unisono.replicated._state.catalog import Catalog
from unisono.replicated._state.catalog_object import CatalogObject
from unisono.replicated._state.catalog_snapshot import CatalogReceiver


class Mirror:
    """Applies a member's feed to a catalog."""

    def __init__(self) -> None:
        self.catalog = Catalog()
        self.followed: dict[bytes, bool] = {}
        """Whether each object's snapshot has arrived over the current connection."""
        self._incoming: tuple[CatalogReceiver, RecordAssembler] | None = None
        self._lost: dict[bytes, CatalogObject] = {}
        """Open objects that the cluster no longer has, until their handles have created them."""

    def restart(self) -> None:
        """Wait for new snapshots. Until then, the objects keep their contents."""
        self.followed = dict.fromkeys(self.followed, False)
        self._incoming = None

    def discard(self, name: bytes) -> None:
        """Stop following an object."""
        self.followed.pop(name, None)
        self.catalog.objects.pop(name, None)
        self._lost.pop(name, None)

    def on_applied(self, message: Applied) -> None:
        """Execute an entry, unless it belongs to a subscription that has ended."""
        if self.followed.get(message.name):
            self.catalog.apply(message.entry)
            if self._lost:
                self._recover(message.name)

    def on_view(self, index: int, view: ViewRecord) -> None:
        """Execute a view record in the objects that are up to date."""
        self.catalog.start_view(index, view, [key for key, ok in self.followed.items() if ok])

    def on_chunk(self, chunk: SnapshotChunk) -> None:
        """Load part of a snapshot, and install it after the last one. Raises WireError."""
        if self._incoming is None:
            self._incoming = self.catalog.begin_restore(chunk.name), RecordAssembler()
        receiver, assembler = self._incoming
        for record in assembler.feed(chunk.data):
            receiver.add(record)
        if chunk.data:
            return
        self._incoming = None
        if not assembler.is_complete:
            raise WireError("a snapshot ends in the middle of a record")
        if chunk.name in self.followed:
            self.followed[chunk.name] = True
            if chunk.name not in receiver.objects:
                self._set_aside(chunk.name)
            receiver.finish()
            self._recover(chunk.name)

    def _set_aside(self, name: bytes) -> None:
        target = self.catalog.objects.pop(name, None)
        if target is not None and target.observer is not None:
            label = name.decode(errors="backslashreplace")
            LOG.warning("The cluster has lost object %r: starting again with an empty one", label)
            self._lost[name] = target

    def _recover(self, name: bytes) -> None:
        """Let the object that the application holds continue as its successor, if there is one."""
        objects = self.catalog.objects
        if name not in self._lost or name not in objects:
            return
        target, successor = self._lost.pop(name), objects[name]
        if not target.has_class_of(successor):
            target.fail(StorageError("the cluster lost the object, and its name has been reused"))
            return
        objects[name] = target
        target.become(successor)
        if target.observer is not None:
            target.observer.on_applied()
