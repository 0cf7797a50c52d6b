"""Tests that run the embedded examples from the manual."""

import re
import signal
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support import forked
from tests.system.examples.program import Program
from unisono.cli.demo.local_cluster import free_network

ROOT = Path(__file__).resolve().parents[3]
CODE_BLOCK = re.compile(r"```(python|text)\n(.*?)```", re.DOTALL)


@pytest.fixture
def network() -> str:
    """Return an address to use instead of 127.0.0.1, where other tests run the same examples."""
    return f"{free_network(1)}1"


def code_of(page: str, word: str, network: str) -> tuple[str, str]:
    """Return the example that contains `word`, and the output that the page shows for it."""
    blocks = [*CODE_BLOCK.findall((ROOT / page).read_text()), ("text", "")]
    ((code, (kind, expected)),) = (
        (code, blocks[position + 1])
        for position, (kind, code) in enumerate(blocks)
        if kind == "python" and word in code
    )
    return code.replace("127.0.0.1", network), expected if kind == "text" else ""


def test_first_tutorial_program_prints_the_documented_output(tmp_path: Path, network: str) -> None:
    code, expected = code_of("docs/how-to/process-groups.md", "one coffee", network)
    script = tmp_path / "first.py"
    script.write_text(code)
    answer = forked.run(script, cwd=tmp_path)
    assert (answer.stderr, answer.stdout) == ("", expected)


def test_blocking_example_prints_members_and_message(tmp_path: Path, network: str) -> None:
    code, _ = code_of("docs/how-to/embed-a-member.md", "blocking", network)
    script = tmp_path / "first.py"
    script.write_text(code)
    answer = forked.run(script, cwd=tmp_path)
    assert (answer.stderr, answer.stdout) == ("", "members: 1\nreceived: b'one coffee'\n")


@pytest.mark.long
@pytest.mark.usefixtures("fast_failover")
def test_tutorial_cluster_loses_majority_when_two_members_exit(
    tmp_path: Path, network: str
) -> None:
    code, _ = code_of("docs/how-to/process-groups.md", "ordered a coffee", network)
    script = tmp_path / "orders.py"
    script.write_text(code.replace("shop.key", str(tmp_path / "shop.key")))
    with ExitStack() as stack:
        one, two, three = (
            stack.enter_context(Program(str(script), name)) for name in ("ann", "bob", "eve")
        )
        for program in (one, two, three):
            program.expect("members: 3")
        if "eve ordered a coffee" not in three.lines_read:  # it may precede the view of three
            assert three.expect("eve") == "eve ordered a coffee"
        three.process.send_signal(signal.SIGINT)
        one.expect("members: 2")
        two.process.kill()
        one.expect("members: 1 (no majority)")


@pytest.mark.long
def test_guide_example_forms_a_three_member_cluster(tmp_path: Path, network: str) -> None:
    code, _ = code_of("docs/how-to/embed-a-member.md", "teas", network)
    script = tmp_path / "orders.py"
    script.write_text(code.replace("shop.key", f"{tmp_path}/key").replace("shop-", f"{tmp_path}/"))
    for expected in ({2, 4, 6}, {8, 10, 12}):  # the count survives a kill of all members
        with ExitStack() as stack:
            programs = [
                stack.enter_context(Program(str(script), f"{network}:{port}"))
                for port in (7001, 7002, 7003)
            ]
            assert {int(each.expect("teas:").split()[1]) for each in programs} == expected
