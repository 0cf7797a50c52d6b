"""What the adapters share: reading a list of members, and reading a prefix at one revision."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from unisono import blocking


def to_url(members: str | Iterable[str]) -> str | None:
    """Return the URL for a setting that holds a URL or addresses, or None if it is empty."""
    listed = members.split(",") if isinstance(members, str) else members
    if not (url := ",".join(filter(None, map(str.strip, listed)))):
        return None
    return url if "://" in url or url.startswith(("unix:", "daemon:")) else f"tls://{url}"


def read_snapshot(
    keys: blocking.Dict[str, Any], prefix: str
) -> tuple[int, dict[str, blocking.Entry[str, Any]]]:
    """Return a revision that was current during the call, and the entries of a prefix at it.

    The pages of a scan may be of different revisions, so the changes since the first are applied on
    top. Those carry no `lease` or `ttl`. The caller's deadline ends the retries.
    """
    while True:
        scan = keys.entries(prefix)
        found = {entry.key: entry for entry in scan}
        with suppress(blocking.Compacted):
            watch = keys.watch(prefix, after=scan.revision)
            events = watch.poll()
            revision = watch.revision or scan.revision
            _apply(found, [event for event in events if event.revision <= revision])
            return revision, found


def _apply(
    found: dict[str, blocking.Entry[str, Any]], events: list[blocking.KeyEvent[str, Any]]
) -> None:
    for kind, key, value, revision in events:
        if kind == "put":
            created = found[key].created if key in found else revision
            found[key] = blocking.Entry(key, value, revision, created, None, None)
        else:
            found.pop(key, None)
