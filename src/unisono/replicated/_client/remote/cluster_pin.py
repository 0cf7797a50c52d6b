"""Keeps a client with one cluster, and lets it follow that cluster's replacement."""

from math import inf
from typing import Final

from unisono._base.errors import ConfigError
from unisono.replicated._wire.messages import Status

SEARCH_SECONDS: Final = 10.0
"""How long a client that finds only another cluster waits for its own before calls fail."""


class ClusterPin:
    """What the members that have served a client have said about their cluster."""

    def __init__(self, namespace: str | None) -> None:
        self.gives_up_at = inf
        self._namespace = namespace
        self._name: str | None = None
        self._own: Status | None = None
        self._witnesses: set[str] = set()
        """The addresses at which the client has found its cluster."""

    def admit(
        self, address: str, status: Status, now: float, *, is_last_resort: bool
    ) -> Exception | None:
        """Return why a member is the wrong one, or else record its cluster.

        `is_last_resort` says that all other members have been tried in vain.
        """
        if reason := self._check_names(status.cluster_name, status.namespace):
            return ConfigError(reason)
        if status.problem:
            return None
        if (own := self._own) and own.cluster != status.cluster:
            ids = f"ID {status.cluster.hex()}, not {own.cluster.hex()}"
            problem = f"the member belongs to another cluster ({ids})"
            if objection := self._check_successor(address, status, own):
                self.gives_up_at = min(self.gives_up_at, now + SEARCH_SECONDS)
                return ConfigError(f"{problem}, {objection}: connect again to use that cluster")
            if not is_last_resort:
                return OSError(problem)
        self._own, self.gives_up_at = status, inf
        self._witnesses.add(address)
        return None

    def _check_names(self, name: str, namespace: str) -> str:
        if self._namespace not in {None, namespace}:
            return f"the member serves namespace {namespace!r}, not {self._namespace!r}"
        if self._name not in {None, name}:
            return f"the member belongs to cluster {name!r}, not {self._name!r}"
        self._name, self._namespace = name, namespace
        return ""

    def _check_successor(self, address: str, other: Status, own: Status) -> str:
        """Return why another cluster cannot replace the client's own, or an empty string.

        One that was created empty is told from an unrelated one by appearing at a known address.
        """
        if other.cluster == own.predecessor:
            return "from which this client's cluster was created"
        is_related = other.predecessor in {own.cluster, own.predecessor} - {b""}
        if not (is_related or address in self._witnesses):
            return "which is unrelated"
        if other.voters < own.voters and (other.is_restored or not is_related):
            return "which has fewer voters and may be a drill"
        return ""
