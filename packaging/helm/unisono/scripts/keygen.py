"""Create the key's Secret for a new cluster: keygen.py NAME FORMER_NAME METADATA_AS_JSON."""

import json
import secrets
import sys
from http import HTTPStatus
from urllib.error import HTTPError

from common import call_api


def has_volumes(name: str) -> bool:
    """Return True if any member of the cluster `name` has a claim."""
    labels = {"name": "unisono", "instance": name, "component": "member"}
    selector = ",".join(f"app.kubernetes.io/{key}={value}" for key, value in labels.items())
    return bool(call_api(f"persistentvolumeclaims?labelSelector={selector}")["items"])


def main(name: str, former_name: str, metadata: object) -> None:
    """Generate a key, unless one exists or `metadata` is None.

    `former_name` is the release's name, which the volumes of an existing dependency may have.
    """
    if has_volumes(name):
        # The members would refuse a new key, and all credentials that were issued with it.
        print(f"Generating no key, because the volumes of {name} need the one that they have")
        return
    if has_volumes(former_name):
        sys.exit(
            f"Refusing to start the empty cluster {name}, because {former_name} has volumes. Set "
            f"fullnameOverride to {former_name} to use those, or to {name} to start a new cluster."
        )
    if metadata is None:
        return
    secret = {"metadata": metadata, "stringData": {"key": secrets.token_hex(32)}}
    try:
        call_api("secrets", secret, method="POST")
    except HTTPError as error:
        error.close()
        if error.code != HTTPStatus.CONFLICT:
            raise


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], json.loads(sys.argv[3]))
