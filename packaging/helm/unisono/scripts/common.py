"""What the chart's scripts share: the Kubernetes API, the members' metrics, and credentials."""

import json
import os
import ssl
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus
from http.client import HTTPException
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any, Final
from urllib.error import HTTPError
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
KEY_FILE: Final = "/key/key"
TIMEOUT_SECONDS: Final = 5
ATTEMPTS_MAX: Final = 10
"""How often to send a request to an API server that is busy, as client-go does."""
PAUSE_SECONDS_MAX: Final = 10
CONNECT_SECONDS: Final = 20
"""Enough to get past the address of a lost node, which stays in DNS."""


def call_api(
    resource: str, body: object = None, *, method: str = "PATCH", kind: str = "merge-patch+json"
) -> Any:
    """Read a resource in the pod's namespace, or send `body` to it. Raises OSError.

    `kind` is the media type of a patch.
    """
    host, port = os.environ["KUBERNETES_SERVICE_HOST"], os.environ["KUBERNETES_SERVICE_PORT"]
    server = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    namespace, token = ((ACCOUNT / name).read_text() for name in ("namespace", "token"))
    group = "apis/apps/v1" if resource.startswith(("statefulsets", "replicasets")) else "api/v1"
    request = Request(f"https://{server}/{group}/namespaces/{namespace}/{resource}")
    request.add_header("Authorization", f"Bearer {token}")
    if body is not None:
        request.method, request.data = method, json.dumps(body).encode()
        request.add_header("Content-Type", f"application/{kind if method == 'PATCH' else 'json'}")
    context = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
    # Python 3.13 would reject the authorities of some clusters, which lack key identifiers.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    opener = build_opener(ProxyHandler({}), HTTPSHandler(context=context))
    attempt = 0
    while True:
        attempt += 1
        try:
            with opener.open(request, timeout=6 * TIMEOUT_SECONDS) as response:
                return json.load(response)
        except HTTPError as error:
            # The server has not acted on such a request, so any method may be repeated.
            if error.code != HTTPStatus.TOO_MANY_REQUESTS or attempt == ATTEMPTS_MAX:
                raise
            error.close()
            time.sleep(min(int(error.headers.get("Retry-After", 1)), PAUSE_SECONDS_MAX))


def issue(name: str, *options: str) -> str:
    """Return new credentials. This needs only the key, and no member."""
    command = ["unisono", "auth", "credentials", name, *options, "-k", KEY_FILE, "-o", "-"]
    return subprocess.check_output(command, text=True)


@contextmanager
def temporary_credentials(name: str, *options: str) -> Iterator[Path]:
    """Provide a file with credentials that last a day, and about whose expiry nothing warns."""
    with NamedTemporaryFile("w") as file:
        file.write(issue(name, *options, "--single-use", "--days", "1"))
        file.flush()
        yield Path(file.name)


def read_metrics(host: str) -> dict[str, float]:
    """Return a member's samples by their names and labels, or none if it does not answer."""
    try:
        opener = build_opener(ProxyHandler({}))
        with opener.open(f"http://{host}:7002/metrics", timeout=TIMEOUT_SECONDS) as response:
            lines = response.read().decode().split("\n")  # a label may have other breaks
    except (OSError, HTTPException):
        return {}
    samples = (line.rpartition(" ") for line in lines if line.startswith("unisono_store_"))
    return {name.removeprefix("unisono_store_"): float(value) for name, _, value in samples}
