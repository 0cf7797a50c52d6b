"""Share sessions between a login service and a shop that run as different users.

    python examples/session_table.py login --shop USER [--instance DIR]
    python examples/session_table.py shop --login USER [--instance DIR]

Enter `NAME TOKEN` in the login service and `NAME` in the shop. They can run on any nodes.
"""

import argparse
import pwd
import sys

from unisono import ClusterError, ais


def resolve_uid(user: str) -> int:
    """Return the UID for a user name or a numeric ID."""
    return int(user) if user.isdecimal() else pwd.getpwnam(user).pw_uid


def login(session: ais.blocking.Session, shop: int) -> None:
    """Store sessions that the shop can read and that expire after one hour."""
    read_access = ais.Entry(ais.Right.OPEN | ais.Right.READ, uid=shop)
    policy = (*ais.SAME_CREDENTIALS, read_access)
    with session.checkpoint("sessions", policy=policy) as sessions:
        print("ready", flush=True)
        for line in sys.stdin:
            name, _, token = line.strip().partition(" ")
            sessions.set(name, token.encode(), expires=3_600)
            print(f"{name} is logged in", flush=True)


def shop(session: ais.blocking.Session, login: int) -> None:
    """Look up sessions in a checkpoint that must belong to the login service."""
    expected_owner = (ais.Entry(0, uid=login),)
    with session.checkpoint(
        "sessions", create=None, writes=False, expect=expected_owner
    ) as sessions:
        print("ready", flush=True)
        for line in sys.stdin:
            token = sessions.get(line.strip())
            print(token.decode() if token else "not logged in", flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("service", choices=("login", "shop"))
    parser.add_argument("--shop", default="shop", help="user of the shop")
    parser.add_argument("--login", default="login", help="user of the login service")
    parser.add_argument("--instance", help="instance directory of the daemon")
    arguments = parser.parse_args()
    try:
        with ais.blocking.connect(arguments.instance) as session:
            if arguments.service == "login":
                login(session, resolve_uid(arguments.shop))
            else:
                shop(session, resolve_uid(arguments.login))
    except KeyboardInterrupt:
        sys.exit(130)
    except ClusterError as error:
        sys.exit(f"session_table.py: {error}")
