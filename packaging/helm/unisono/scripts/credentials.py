"""Put new credentials into each client's Secret: credentials.py NAME CLIENTS_AS_JSON [URL]."""

import json
import subprocess
import sys
from base64 import b64encode

from common import CONNECT_SECONDS, call_api, issue, temporary_credentials

from unisono import PermissionDenied, UnisonoError, blocking


def check_key(url: str) -> None:
    """Exit if the members refuse the key, as they do if a rotation has left its Secret behind.

    Otherwise, an unattended job would replace credentials that work with some that do not.
    """
    with temporary_credentials("renewal", "--read", "renewal/") as path:
        try:
            with blocking.connect(url, credentials=path, timeout=CONNECT_SECONDS) as cluster:
                cluster.ready()
        except PermissionDenied as error:
            sys.exit(f"Renewing nothing: put the cluster's active key into its Secret ({error})")
        except UnisonoError as error:
            print(f"Renewing without checking the key: {error}")


def write_secret(name: str, credentials: str) -> None:
    """Create or update the Secret that the ConfigMap `name` describes. Raises OSError."""
    source = call_api(f"configmaps/{name}")
    metadata = json.loads(source["data"]["metadata"])
    owner = {"apiVersion": "v1", "kind": "ConfigMap", "name": name}
    metadata["ownerReferences"] = [{**owner, "uid": source["metadata"]["uid"]}]
    files = {"url": source["data"]["url"], "credentials.pem": credentials}
    data = {key: b64encode(text.encode()).decode() for key, text in files.items()}
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data}
    call_api(f"secrets/{name}?fieldManager=unisono&force=true", secret, kind="apply-patch+yaml")


def main(cluster: str, clients: dict[str, list[str]], url: str = "") -> None:
    """Issue credentials for each name, with its options. One failure does not stop the rest."""
    if url:
        check_key(url)
    failures = []
    for name, options in clients.items():
        try:
            write_secret(f"{cluster}-client-{name}", issue(name, *options))
        except (OSError, subprocess.CalledProcessError) as error:
            failures.append(f"Failed to renew the credentials of {name}: {error}")
    if failures:
        sys.exit("\n".join(failures))


if __name__ == "__main__":
    main(sys.argv[1], json.loads(sys.argv[2]), *sys.argv[3:])
