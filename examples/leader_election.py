"""Elect exactly one leader per partition among the processes that run this script.

    python examples/leader_election.py [INSTANCE]

No voting is needed, because all members see the same views in the same order. The oldest member
leads: a candidate notes the other members in its first view and takes over once all have left.
"""

import argparse
import asyncio
import signal
import sys

import unisono


class Candidate:
    """A candidate for leadership. `predecessors` holds the members that joined before it."""

    def __init__(self, me: unisono.GroupMember) -> None:
        self.me = me
        self.predecessors: set[unisono.GroupMember] | None = None

    def on_view(self, view: unisono.View) -> bool:
        """Process a view and return True if this candidate is now the leader."""
        if self.predecessors is None:
            self.predecessors = set(view.members) - {self.me}
        self.predecessors -= view.left.keys()
        if view.joined.get(min(view.members)) is unisono.Reason.NODEUP:
            # On a merge, the lowest member's side is senior.
            self.predecessors |= view.joined.keys()
        return not self.predecessors


async def main(instance: str | None = None) -> None:
    # The SIGINT handler of `asyncio.run` can miss a signal that arrives as the loop goes to sleep.
    if task := asyncio.current_task():
        asyncio.get_running_loop().add_signal_handler(signal.SIGINT, task.cancel)
    async with unisono.connect(instance) as cluster, cluster.group("election") as group:
        candidate, leader = Candidate(group.me), None
        async for event in group:
            match event:
                case unisono.View():
                    print("members:", *event.members, flush=True)
                    if candidate.on_view(event):
                        await group.send(b"I lead")  # repeat in every view for new members
                case unisono.Message(sender) if sender != leader:
                    leader = sender
                    print(sender, "leads" + (" (that is me)" if sender == group.me else ""))
                    sys.stdout.flush()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Take part in a leader election until Ctrl-C.")
    parser.add_argument("instance", nargs="?", help="instance directory of the daemon")
    try:
        asyncio.run(main(parser.parse_args().instance))
    except (KeyboardInterrupt, asyncio.CancelledError):
        sys.exit(130)
    except unisono.ClusterError as error:
        sys.exit(f"leader_election.py: {error}")
