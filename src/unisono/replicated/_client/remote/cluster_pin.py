"""Keeps a client with one cluster, even if its list of addresses mixes several."""


class ClusterPin:
    """What the first member to answer has said about its cluster."""

    def __init__(self, namespace: str | None) -> None:
        self._namespace = namespace
        self._name: str | None = None
        self._id = b""
        self._witnesses: set[str] = set()
        """The addresses at which the client has found its cluster."""

    def check_names(self, name: str, namespace: str) -> str:
        """Return why a member is the wrong one, or an empty string."""
        if self._namespace not in {None, namespace}:
            return f"the member serves namespace {namespace!r}, not {self._namespace!r}"
        if self._name not in {None, name}:
            return f"the member belongs to cluster {name!r}, not {self._name!r}"
        self._name, self._namespace = name, namespace
        return ""

    def check_id(self, address: str, cluster: bytes) -> str:
        """Return why a member is the wrong one, or an empty string.

        A cluster that is created again has a new ID. It is told from an unrelated one with the same
        name by appearing at an address of its predecessor.
        """
        if self._id in {b"", cluster} or address in self._witnesses:
            return ""
        return f"the member belongs to another cluster (ID {cluster.hex()}, not {self._id.hex()})"

    def adopt(self, address: str, cluster: bytes) -> bool:
        """Record a member that has passed the checks. Return True if its cluster is a new one."""
        previous, self._id = self._id, cluster
        self._witnesses.add(address)
        return previous not in {b"", cluster}
