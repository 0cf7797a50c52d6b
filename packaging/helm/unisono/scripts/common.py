"""Access to the Kubernetes API and to the members' metrics, for the chart's other scripts."""

import json
import os
import ssl
from http.client import HTTPException
from pathlib import Path
from typing import Any, Final
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
KEY_FILE: Final = "/key/key"
TIMEOUT_SECONDS: Final = 5


def call_api(resource: str, patch: object = None) -> Any:
    """Read a resource in the pod's namespace, or merge `patch` into it. Raises OSError."""
    host, port = os.environ["KUBERNETES_SERVICE_HOST"], os.environ["KUBERNETES_SERVICE_PORT"]
    server = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    namespace, token = ((ACCOUNT / name).read_text() for name in ("namespace", "token"))
    request = Request(f"https://{server}/api/v1/namespaces/{namespace}/{resource}")
    request.add_header("Authorization", f"Bearer {token}")
    if patch is not None:
        request.method, request.data = "PATCH", json.dumps(patch).encode()
        request.add_header("Content-Type", "application/merge-patch+json")
    context = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
    # Python 3.13 would reject the authorities of some clusters, which lack key identifiers.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    opener = build_opener(ProxyHandler({}), HTTPSHandler(context=context))
    with opener.open(request, timeout=6 * TIMEOUT_SECONDS) as response:
        return json.load(response)


def read_metrics(host: str) -> dict[str, float]:
    """Return a member's samples by their names and labels, or none if it does not answer."""
    try:
        opener = build_opener(ProxyHandler({}))
        with opener.open(f"http://{host}:7002/metrics", timeout=TIMEOUT_SECONDS) as response:
            lines = response.read().decode().splitlines()
    except (OSError, HTTPException):
        return {}
    samples = (line.rpartition(" ") for line in lines if line.startswith("unisono_store_"))
    return {name.removeprefix("unisono_store_"): float(value) for name, _, value in samples}
