"""Translates the names of the replicas in every text that an operator reads."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

_STORED_NAME: Final = re.compile(r"\bnode\d+\b")
_FORMER: Final = "former-"
"""Marks a node that has left the node list, if another has been given its name."""


class HostNames:
    """The names by which operators know the replicas on a daemon's ring.

    The log calls such a replica `node` followed by its node ID, so that renaming a host affects
    neither its vote nor which replica may take its place. The names in the node list are used on
    the way to and from people. Without any, nothing is translated.
    """

    def __init__(self, names: Mapping[int, str]) -> None:
        self.nodes = {*names}
        # With two hosts of one name, a command could take the wrong one's vote.
        is_unique = len({*names.values()}) == len(names)
        self._shown = {f"node{node}": name for node, name in names.items() if is_unique}
        self._stored = {name: stored for stored, name in self._shown.items()}

    def show(self, text: str) -> str:
        """Replace the stored names in a text of the protocol. This is not idempotent."""
        return _STORED_NAME.sub(self._replace, text)

    def _replace(self, match: re.Match[str]) -> str:
        name = match[0]
        return self._shown.get(name) or (_FORMER + name if name in self._stored else name)

    def find_stored(self, name: str) -> str:
        """Return the stored name that `show` turns into `name`."""
        return self._stored.get(name) or (name.removeprefix(_FORMER) if self._stored else name)
