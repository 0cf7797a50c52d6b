"""Runs examples/ledger.py as three processes, kills all of them and starts them again."""

import json
import re
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support import forked
from tests.system.examples.program import EXAMPLES, SECONDS_MAX, Program
from unisono.cli.demo.local_cluster import free_network

PAYMENTS = 500


@pytest.mark.long
def test_confirmed_payments_survive_a_kill_of_all_replicas(tmp_path: Path) -> None:
    """The kill interrupts a stream of payments, and the replica that confirmed them stays down."""
    network = free_network(1)
    peers = [f"{network}1:{7001 + number}" for number in range(3)]
    payments = [f"pay t{number} bank ann 1" for number in range(PAYMENTS)]

    def start(stack: ExitStack, *numbers: int) -> list[Program]:
        common = ("ledger.py", "--key-file", str(tmp_path / "key"), "--peers", *peers)
        return [
            stack.enter_context(
                Program(*common, "--listen", peers[each], "--data-dir", str(tmp_path / str(each)))
            )
            for each in numbers
        ]

    with ExitStack() as stack:
        programs = start(stack, 0, 1, 2)
        programs[0].send("pay early ann bob 1", *payments)
        programs[0].expect("t50: paid")
        for program in programs:
            program.process.kill()
        rest = programs[0].read_rest()
    confirmed = 51 + len(re.findall(r"t\d+: paid", rest))
    with ExitStack() as stack:
        two, three = start(stack, 1, 2)
        two.send("balances")
        assert confirmed <= json.loads(two.expect("{"))["ann"] <= confirmed + 1
        three.send(*payments[: confirmed + 5], "pay early ann bob 1")
        assert three.expect("early") == "early: refused"
        (one,) = start(stack, 0)
        one.send("balances")
        assert json.loads(one.expect("{")) == {"ann": confirmed + 5, "bank": -confirmed - 5}


@pytest.mark.long
def test_commands_can_come_from_a_file(tmp_path: Path) -> None:
    address, commands = f"{free_network(1)}1:7001", tmp_path / "commands"
    commands.write_text("pay t1 bank ann 5\nbalances\n")
    arguments = ("--listen", address, "--peers", address, "--data-dir", "data")
    with commands.open() as stdin:
        done = forked.run(
            EXAMPLES / "ledger.py", *arguments, stdin=stdin, cwd=tmp_path, timeout=SECONDS_MAX
        )
    assert done.returncode == 0, done.stderr
    assert done.stdout.endswith('t1: paid\n{"ann": 5, "bank": -5}\n')
