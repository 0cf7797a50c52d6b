"""Hand-written and randomly generated scripts for the differential tests."""

from random import Random
from typing import Final

from tests.interop.engine.differential_script import steps_of

NODES: Final = (1, 2, 3)
LARGE: Final = 300_000
CHANGES: Final = (6, 8)
FAIL_RECV_CONST: Final = 1_000_000
"""A totem.fail_recv_const that is never reached, since the daemons' rotation rates differ."""
_FORMED: Final = """
start 1 2 3
open ann 1
settle
open bob 2
settle
open cat 3
settle
"""

SCRIPTS: Final = {
    "formation": _FORMED
    + f"""
        send ann,bob,cat 5
        settle
        send ann,bob,cat 3 size={LARGE}
        settle
        send ann,cat 3 safe
        settle
    """,
    "partition": _FORMED
    + f"""
        cut 1 | 2,3
        settle
        send ann,bob,cat 5
        send ann,bob 2 size={LARGE}
        settle
        heal
        settle
        send ann,bob,cat 5
        settle
    """,
    "crash": _FORMED
    + """
        kill 2
        settle
        send ann,cat 5
        settle
        start 2
        settle
        open bea 2
        settle
        send ann,bea,cat 5
        settle
    """,
    "departures": _FORMED
    + """
        open dan 2
        settle
        send ann,bob,cat,dan 3
        settle
        leave bob
        settle
        send ann,cat,dan 3
        settle
        die dan
        settle
        send ann,cat 3
        settle
        stop 3
        settle
        send ann 3
        settle
        start 3
        settle
        open eve 3
        settle
        send ann,eve 3
        settle
    """,
    "successive shutdowns": _FORMED
    + """
        open dan 2
        settle
        stop 3
        settle
        stop 2
        settle
        send ann 3
        settle
    """,
    "partition under load": _FORMED
    + """
        send ann,bob,cat 300 gap=2000
        flow bob 100
        cut 1 | 2,3
        settle
        heal
        settle
    """,
    "crash under load": _FORMED
    + """
        send ann,bob,cat 300 gap=2000
        flow bob 100
        kill 1
        settle
        send bob,cat 200 gap=2000
        flow bob 50
        die cat
        settle
    """,
    "large messages across ring changes": _FORMED
    + f"""
        send ann,bob 8 size={LARGE}
        flow bob 4
        cut 1,2 | 3
        settle
        send ann,bob 14 size={LARGE}
        flow ann 4
        heal
        settle
    """,
    "brief partition": _FORMED
    + """
        send ann,bob,cat 200 gap=2000
        flow ann 50
        blink 200 1 | 2,3
        settle
    """,
    "multicast loss": _FORMED
    + """
        drop_multicasts 3
        send ann 1 size=1000
        sleep 300
        send ann 1 size=1000 safe
        sleep 300
        restore_multicasts
        settle
        send ann,bob,cat 2
        settle
    """,
}


def generate_script(seed: int) -> str:
    """Generate a script of 6 to 8 membership changes, each followed by traffic."""
    return _ScriptGenerator(Random(f"differential {seed}")).generate_script()


class _ScriptGenerator:
    """Builds a random script while tracking the resulting cluster state."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.lines = steps_of(_FORMED)
        self.clients = {"ann": 1, "bob": 2, "cat": 3}
        self.down: list[int] = []
        self.is_cut = False

    def generate_script(self) -> str:
        changes = {
            "cut": lambda: not self.is_cut,
            "heal": lambda: self.is_cut,
            "stop_node": lambda: len(self.down) < 2 and len(self.clients) > 1,
            "restart_node": lambda: bool(self.down),
            "open": lambda: len(self.clients) < 5,
            "remove_client": lambda: len(self.clients) > 2,
        }
        for _ in range(self.random.randint(*CHANGES)):
            possible = [name for name, is_possible in changes.items() if is_possible()]
            getattr(self, f"_{self.random.choice(possible)}")()
            self.lines.append("settle")
            if self.clients:
                size = self.random.choice(("", "", f" size={LARGE}"))
                count = self.random.randint(1, 4)
                self.lines += [f"send {','.join(self.clients)} {count}{size}", "settle"]
        return "\n".join(self.lines)

    def _cut(self) -> None:
        alone = self.random.choice(NODES)
        rest = ",".join(str(node) for node in NODES if node != alone)
        self.lines.append(f"cut {alone} | {rest}")
        self.is_cut = True

    def _heal(self) -> None:
        self.lines.append("heal")
        self.is_cut = False

    def _stop_node(self) -> None:
        node = self.random.choice([node for node in NODES if node not in self.down])
        self.lines.append(f"{self.random.choice(('kill', 'stop'))} {node}")
        self.down.append(node)
        self.clients = {
            name: client_node for name, client_node in self.clients.items() if client_node != node
        }

    def _restart_node(self) -> None:
        node = self.down.pop(0)
        self.lines += [f"start {node}", "settle"]
        self._join(node)

    def _open(self) -> None:
        self._join(self.random.choice([node for node in NODES if node not in self.down]))

    def _join(self, node: int) -> None:
        name = f"c{sum(line.startswith('open') for line in self.lines) + 1}"
        self.lines.append(f"open {name} {node}")
        self.clients[name] = node

    def _remove_client(self) -> None:
        name = self.random.choice(list(self.clients))
        self.lines.append(f"{self.random.choice(('leave', 'die'))} {name}")
        del self.clients[name]
