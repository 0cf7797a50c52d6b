"""Put new credentials into each client's Secret: credentials.py RELEASE CLIENTS_AS_JSON."""

import json
import subprocess
import sys

from common import KEY_FILE, call_api


def main(release: str, clients: dict[str, list[str]]) -> None:
    """Issue credentials for each name, with its options."""
    for name, options in clients.items():
        issue = ["unisono", "auth", "credentials", name, *options, "-k", KEY_FILE, "-o", "-"]
        patch = {"stringData": {"credentials.pem": subprocess.check_output(issue, text=True)}}
        call_api(f"secrets/{release}-client-{name}", patch)


if __name__ == "__main__":
    main(sys.argv[1], json.loads(sys.argv[2]))
