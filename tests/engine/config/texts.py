"""Helpers that build configuration files and load them on a fake host."""

from tests.engine.config.hosts import StaticHost, StaticResolver
from unisono.engine.config import ConfigErrors, LoadedConfig, load

HOST = StaticHost(names=("host.example.org",), addresses=("127.0.0.1/8", "192.0.2.1/24", "::1/128"))
RESOLVER = StaticResolver(
    hosts={
        "two": ("192.0.2.2",),
        "both": ("192.0.2.3", "2001:db8::3"),
        "six": ("2001:db8::6",),
        "own-alias": ("192.0.2.1",),
    },
    users={"alice": 1000},
    groups={"haclient": 189},
)


def node(address: str, node_id: int | None = None, more: str = "") -> str:
    """Return a `node` section."""
    lines = [f"ring0_addr: {address}"] if address else []
    lines += [f"nodeid: {node_id}"] if node_id is not None else []
    return "node {\n" + "\n".join([*lines, *more.splitlines()]) + "\n}\n"


def conf(totem: str = "", nodes: str = "", more: str = "", transport: str = "udpu") -> str:
    """Return a complete configuration. By default, HOST is its only node, with ID 1."""
    nodes = nodes or node("192.0.2.1", 1)
    head = f"totem {{\nversion: 2\ntransport: {transport}\n{totem}\n}}\n"
    return f"{head}nodelist {{\n{nodes}}}\n{more}\n"


def errors_of(text: str | bytes, host: StaticHost = HOST) -> list[str]:
    """Return the errors from loading `text`, or an empty list if it is valid."""
    try:
        read(text, host)
    except ConfigErrors as caught_error:
        return caught_error.errors
    return []


def read(
    text: str | bytes, host: StaticHost = HOST, extra: list[tuple[str, str]] | None = None
) -> LoadedConfig:
    """Load `text` under the file name `f`."""
    return load(text, "f", extra or [], RESOLVER, host)
