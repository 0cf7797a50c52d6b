# Generated from ../aio/key_mirror.py by tools/generate_blocking.py.
"""A local copy of a `Dict`, built from a scan and a watch.

A reply that reaches the end of the history proves that the copy is at least as recent as the moment
at which the request was sent. The age of the copy is therefore measured on the local clock alone.
"""

from __future__ import annotations

from collections.abc import ItemsView, Iterator, Mapping, ValuesView
from math import ceil, inf
from typing import TYPE_CHECKING, Any, Final, Self

from unisono._base.errors import Compacted, Unavailable, UnisonoError, UsageError
from unisono._os import forks
from unisono.store.client import fences
from unisono.store.client.deadlines import current_deadline
from unisono.store.client.sync.primitives import IS_BLOCKING, sleep, spawn
from unisono.store.wire.keys import HEADER_BYTES
from unisono.store.wire.values import Codec, K, V

if TYPE_CHECKING:
    from unisono.store.client.sync.session import Session

POLLS_PER_STALENESS: Final = 5
"""An idle copy is up to two polls old. The rest of `max_staleness` is left for a failover."""
POLL_SECONDS_MAX: Final = 5.0
REFRESHES_MAX: Final = 3
"""More would not help if a round trip itself takes most of `max_staleness`."""
RETRY_SECONDS: Final = 0.05
TOKENS_REMEMBERED_MAX: Final = 4_096


class _Copy:
    """The encoded keys and values at one revision."""

    def __init__(self) -> None:
        self.items: dict[Any, bytes] = {}
        self.revision = 0
        self.current_at = -inf

    def apply(self, events: list[list[Any]], last: int) -> None:
        """Apply the events up to revision `last`, except those that have been applied already."""
        for _, key, value, revision in events:
            if revision <= self.revision:
                continue
            if value is None:
                self.items.pop(key, None)
            else:
                self.items[key] = value
        self.revision = max(self.revision, last)


class DictMirror(Mapping[K, V]):
    """A read-only mapping that follows a `Dict` in the background, as returned by `Dict.mirror`.

    Reads are local. Each shows the dictionary at some revision, which need not include the caller's
    own last write. They raise `Unavailable` if that may be older than `max_staleness`. After a
    reconnection, the mirror fetches only the changes that it has missed, if they are still in the
    history. Close it, or use it as a context manager.

    A read inside a lock never predates the grant. A blocking mirror catches up by itself. An
    asyncio one raises `UsageError` until `latest` has been awaited inside that lock.

    Example:
        >>> flags = cluster.open("flags", blocking.Dict[str, bool])
        >>> with flags.mirror(max_staleness=2) as local:
        ...     flags.update({"beta": True})
        ...     print((local.latest())["beta"])
        True
    """

    def __init__(
        self, session: Session, name: str, keys: Codec, values: Codec, max_staleness: float
    ) -> None:
        if type(max_staleness) not in (int, float) or not max_staleness > 0:
            raise UsageError(f"max_staleness must be positive, got {max_staleness!r}")
        self._session = session
        self._name = name
        self._keys, self._values = keys, values
        self._max_staleness = max_staleness
        self._copy = _Copy()
        self._failure: UnisonoError | None = None
        self._tokens: dict[int, None] = {}
        """The grants after which the copy has caught up."""
        self._process: forks.Process | None = None
        self._is_followed = False

    def __repr__(self) -> str:
        return f"<DictMirror {self._name!r} at revision {self.revision}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop following the dictionary. Reads then raise `UsageError`. This is idempotent."""
        self._failure = UsageError(f"the mirror of {self._name!r} is closed")

    def latest(self) -> Self:
        """Wait until the copy has every change that was committed before this call, and return it.

        Raises:
            Unavailable: If that takes too long.
            UsageError: If the mirror is closed.
        """
        session, began_at = self._session, self._session.now()
        deadline = current_deadline() or began_at + (session.timeout or inf)
        self._require_follower()
        while not self._try_catching_up():
            self._require_follower()
            if session.now() >= deadline:
                raise Unavailable(f"the mirror of {self._name!r} is still catching up")
        self._refresh()
        self._remember_grants()
        return self

    # -- reading -----------------------------------------------------------------------------------

    @property
    def revision(self) -> int:
        """The revision that the copy has reached."""
        return self._copy.revision

    def __getitem__(self, key: K) -> V:
        stored, items = self._keys.encode_key(key), self._read()
        with self._session.mutex:
            data = items.get(stored)
        if data is None:
            raise KeyError(key)
        value: V = self._values.decode(data)
        return value

    def __len__(self) -> int:
        items = self._read()
        with self._session.mutex:
            return len(items)

    def __iter__(self) -> Iterator[K]:
        return map(self._keys.decode_key, self._read_all())

    def copy(self) -> dict[K, V]:
        """Return all keys and values at one revision, in no particular order."""
        decode_key, decode = self._keys.decode_key, self._values.decode
        return {decode_key(key): decode(data) for key, data in self._read_all().items()}

    def items(self) -> ItemsView[K, V]:
        """Return the items of a `copy`."""
        return self.copy().items()

    def values(self) -> ValuesView[V]:
        """Return the values of a `copy`."""
        return self.copy().values()

    def _read_all(self) -> dict[Any, bytes]:
        items = self._read()
        with self._session.mutex:
            return items.copy()

    def _read(self) -> dict[Any, bytes]:
        if self._process is not forks.current() or self._list_new_grants():
            if not IS_BLOCKING:
                raise UsageError(
                    f"the mirror of {self._name!r} may predate the enclosing lock: call its "
                    "latest() inside the lock first"
                )
            _ = self.latest()
        if self._failure is not None or not self._is_followed:
            self._require_follower()
        copy = self._copy
        if (age := self._session.now() - copy.current_at) > self._max_staleness:
            raise Unavailable(
                f"the mirror of {self._name!r} was last known to be current {age:.1f} s ago "
                f"(max_staleness={self._max_staleness:g})"
            )
        return copy.items

    def _list_new_grants(self) -> list[int]:
        own = fences.select(fences.current(), self._session, self._session.cluster_id)
        return [each.token for each in own if each.token not in self._tokens]

    def _remember_grants(self) -> None:
        with self._session.mutex:
            if len(self._tokens) >= TOKENS_REMEMBERED_MAX:
                self._tokens = dict.fromkeys([*self._tokens][TOKENS_REMEMBERED_MAX // 2 :])
            self._tokens |= dict.fromkeys(self._list_new_grants())

    def _raise_if_failed(self) -> None:
        if self._failure is not None:
            raise self._failure.with_traceback(None)

    # -- following ---------------------------------------------------------------------------------

    def _start(self) -> None:
        try:
            self._download()
        except Compacted as error:
            raise Unavailable(f"{self._name!r} changes too fast to be mirrored") from error
        self._refresh()
        self._remember_grants()
        self._require_follower()

    def _require_follower(self) -> None:
        """Start the background work, also in a process that has inherited the mirror."""
        self._raise_if_failed()
        with self._session.mutex:
            previous, self._process = self._process, forks.current()
            was_followed, self._is_followed = self._is_followed, True
        if previous is not self._process or not was_followed:
            spawn(self._follow, "unisono mirror")

    def _follow(self) -> None:
        try:
            self._keep_advancing()
        finally:
            self._is_followed = False  # its event loop may end before the mirror does

    def _keep_advancing(self) -> None:
        wait_ms = ceil(min(self._max_staleness / POLLS_PER_STALENESS, POLL_SECONDS_MAX) * 1000)
        has_gap = is_prompt = False
        while self._failure is None:
            try:
                if has_gap:
                    self._download()
                self._advance(self._copy, wait_ms if is_prompt else 0)
            except (Compacted, Unavailable) as error:
                has_gap |= isinstance(error, Compacted)
                sleep(RETRY_SECONDS)
            except UnisonoError as error:
                self._failure = error
            else:
                has_gap = False
            # After an outage, a long poll would only delay the proof that the copy is current.
            is_prompt = self._session.now() - self._copy.current_at < 2 * wait_ms / 1000

    def _download(self) -> None:
        """Replace the copy. Changes are applied after each page, before they leave the history."""
        copy, start = _Copy(), ""
        while True:
            self._raise_if_failed()
            rows, following, revision = self._session.read("Dict", self._name, "scan", ("", start))
            copy.items.update((key, record[HEADER_BYTES:]) for key, record, _ in rows)
            copy.revision = copy.revision or revision
            if copy.revision != revision:
                while not self._advance(copy) and copy.revision < revision:
                    pass
            if following is None:
                break
            start = following
        self._advance(copy)
        self._copy = copy

    def _refresh(self) -> None:
        """Ask again if an outage has delayed the last reply, or the caller's read would fail."""
        for _ in range(REFRESHES_MAX):
            if self._session.now() - self._copy.current_at <= self._max_staleness / 2:
                return
            self._try_catching_up()

    def _try_catching_up(self) -> bool:
        try:
            return self._advance(self._copy)
        except Compacted:  # the follower downloads a new copy
            sleep(RETRY_SECONDS)
            return False

    def _advance(self, copy: _Copy, wait_ms: int = 0) -> bool:
        """Apply the next whole revisions, and return True if there were no more."""
        session, after, skip, events = self._session, copy.revision, 0, []
        while True:
            sent_at = session.now()
            page, after, skip, is_current = session.read(
                "Dict", self._name, "changes", ("", after, skip, wait_ms), waits=wait_ms > 0
            )
            events += page
            if not skip:
                break
        with session.mutex:
            copy.apply(events, after)
            if is_current:
                copy.current_at = max(copy.current_at, sent_at)
        return bool(is_current)
