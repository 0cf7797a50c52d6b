"""The interpreter for scenario scripts.

A script is a series of blocks, each consisting of commands, a `----` line and the expected output,
as in etcd's rafttest data files. The checkers verify every scenario as it runs.
"""

from collections.abc import Callable, Sequence
from typing import Final

from tests.simulation import commands_faults, commands_gray, commands_inspect, commands_messages
from tests.simulation.gray.cluster import GrayCluster
from tests.simulation.plan_text import PLAN, PlanError, run_plan_text
from tests.simulation.scenario_env import ScenarioEnv, ScriptError, parse_options
from unisono._base.ids import MS, NodeId

SEPARATOR: Final = "----"


def nodes(env: ScenarioEnv, args: list[str]) -> None:
    """Create a cluster, start it and let it settle, replacing any earlier cluster.

    The options are:

    * `down`: leave the nodes stopped. `formed`: hide the output of ring formation.
    * `token=MS`, `deaf=ROTATIONS` (fail_recv_const), `mtu=BYTES`: ring settings.
    * `compat`: behave as if a Corosync daemon were on the ring.
    * `cancel_hold`: let a retransmit request cancel the token hold.
    * `hostile`: check only liveness and queue bounds.
    * `services`: run the real services; `versions=7,7,6` sets each node's config_version.
    * `votequorum`: enable quorum, optionally with `votes=1,1,3`, `two_node`, `wait_for_all`,
      `last_man_standing`, `window=MS`, `auto_tie_breaker=lowest` or `allow_downscale`.
    * `ust` or `knet`: run complete daemons on that transport, with a probe on each, for `degrade`
      and `service`. They take only `failover=MS` (0 for Corosync's timers), `token=MS`, `links=N`
      and `link_mode=MODE`; all other settings are the daemon's defaults.

    Usage: `nodes 1 2 3 [OPTION...]`
    """
    numbers = [NodeId(int(word)) for word in args if word.isdigit()]
    env.build(numbers, args, parse_options(args))
    if "down" not in args and isinstance(env.cluster, GrayCluster):
        env.cluster.form()
    elif "down" not in args:
        for node in numbers:
            env.cluster.start(node)
        env.settle()
    if "formed" in args:
        env.lines.flush()


def settle(env: ScenarioEnv, args: list[str]) -> None:
    """Advance time until there has been no output for longer than any timeout.

    Usage: `settle`
    """
    env.settle()


def tick(env: ScenarioEnv, args: list[str]) -> None:
    """Advance time by the given number of milliseconds.

    Usage: `tick MS`
    """
    env.cluster.run_until(env.cluster.now + int(float(args[0]) * MS))


Handler = Callable[[ScenarioEnv, list[str]], list[str] | None]
COMMANDS: Final[dict[str, Handler]] = {
    "nodes": nodes,
    "settle": settle,
    "tick": tick,
    **commands_messages.COMMANDS,
    **commands_faults.COMMANDS,
    **commands_gray.COMMANDS,
    **commands_inspect.COMMANDS,
}


class Script:
    """The interpreter for one scenario."""

    def __init__(self) -> None:
        self.env = ScenarioEnv()

    def run(self, commands: Sequence[str]) -> str:
        """Execute a block of commands and return its output, without a trailing newline."""
        if commands[0].split()[0] == PLAN:
            return _run_plan(commands)
        output: list[str] = []
        self.env.begin_block()
        for command in commands:
            verb, *args = command.split()
            handler = COMMANDS.get(verb)
            if handler is None:
                raise ScriptError(f"unknown command {verb!r} in {command!r}")
            try:
                output += handler(self.env, args) or []
            except (ValueError, KeyError, IndexError) as error:
                raise ScriptError(f"{command}: {error!r}") from error
        return "\n".join(output + self.env.lines.flush()) or "ok"

    def conclude(self) -> None:
        """Run the final checks if the cluster has settled. Raises Violation if one fails."""
        self.env.conclude()


def run_script(text: str) -> str:
    """Run a scenario and return its text with the actual output in place of the expected.

    Raises:
        ScriptError: If the script is invalid.
    """
    script = Script()
    blocks = [_run_block(script, block) for block in text.strip().split("\n\n")]
    script.conclude()
    return "\n\n".join(blocks) + "\n"


def _run_plan(lines: Sequence[str]) -> str:
    """Run a `plan` block, which describes a complete randomised run as written by `--shrink`."""
    try:
        return run_plan_text(lines)
    except PlanError as error:
        raise ScriptError(str(error)) from error


def _run_block(script: Script, block: str) -> str:
    head = block.split(f"\n{SEPARATOR}", maxsplit=1)[0].splitlines()
    commands = [line for line in head if line.strip() and not line.startswith("#")]
    if not commands:
        return block
    return "\n".join([*head, SEPARATOR, script.run(commands)])


__all__ = ["COMMANDS", "SEPARATOR", "Script", "ScriptError", "run_script"]
