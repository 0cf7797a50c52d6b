"""Fixtures that provide a network namespace, for tests that need more than loopback."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing
from functools import partial

import pytest

from tests.rigs.namespaces.network import Namespace, inside

Enter = Callable[[], AbstractContextManager[None]]


@pytest.fixture
def namespace() -> Iterator[Namespace]:
    """Provide a namespace whose `ring0` has 10.77.0.1-3/24 and fd77::1-3/64."""
    with closing(Namespace("transport")) as created:
        addresses = [address for n in (1, 2, 3) for address in (f"10.77.0.{n}/24", f"fd77::{n}/64")]
        created.ip("link set lo up")
        make_device(created, "ring0", *addresses)
        created.ip("neigh add 10.77.0.200 lladdr 02:00:00:00:00:09 dev ring0")
        yield created


def make_device(namespace: Namespace, name: str, *addresses: str, is_up: bool = True) -> None:
    """Create or recreate an interface with the given addresses in the namespace."""
    namespace.run("ip", "link", "del", name)
    lines = [f"link add {name} type veth peer name {name}-end", f"link set {name}-end up"]
    if is_up:
        lines.append(f"link set {name} up")
    lines += [f"addr add {each} dev {name} {'nodad' if ':' in each else ''}" for each in addresses]
    namespace.ip("\n".join(lines))


@pytest.fixture
def enter(namespace: Namespace) -> Enter:
    """Return a context manager that moves this thread into the namespace."""
    return partial(inside, namespace.pid)
