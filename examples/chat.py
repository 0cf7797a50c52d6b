"""Run a chat in which all participants see messages, joins and leaves in the same order.

    python examples/chat.py NAME [INSTANCE]

Group members are identified by NODE:PID. Every participant announces its name whenever a member
joins, so that new members learn the names too.
"""

import argparse
import sys
import threading
from contextlib import suppress

from unisono import ClusterError, GroupMember, Message, UsageError, View, blocking


def listen(group: blocking.Group, name: str) -> None:
    """Print messages and membership changes until this process leaves the group."""
    names: dict[GroupMember, str] = {}
    for event in group:
        match event:
            case View(joined=joined, left=left):
                for member in left:
                    print(f"* {names.pop(member, member)} left", flush=True)
                if joined:
                    with suppress(UsageError):  # the main thread may have just left the group
                        group.send(f"name {name}".encode())
            case Message(sender, data):
                kind, _, text = data.decode(errors="replace").partition(" ")
                if kind == "say":
                    print(f"{names.get(sender, sender)}: {text}", flush=True)
                elif sender not in names:
                    names[sender] = text
                    print(f"* {text} is here", flush=True)


def main(name: str, instance: str | None = None) -> None:
    with blocking.connect(instance) as cluster, cluster.group("chat") as group:
        listener = threading.Thread(target=listen, args=[group, name])
        listener.start()
        try:
            for line in sys.stdin:
                group.send(f"say {line.rstrip()}".encode())
        finally:
            group.leave()  # ends the listener's loop
            listener.join()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Chat with everybody in the cluster.")
    parser.add_argument("name", help="your display name")
    parser.add_argument("instance", nargs="?", help="instance directory of the daemon")
    arguments = parser.parse_args()
    try:
        main(arguments.name, arguments.instance)
    except KeyboardInterrupt:
        sys.exit(130)
    except ClusterError as error:
        sys.exit(f"chat.py: {error}")
