"""A process that takes the place of QEMU in the fencing demo, on hosts that have none.

It takes QEMU's `-name`, `-uuid` and `-qmp` options and answers the few QMP commands that
unisono-fenced sends. It runs in an isolated interpreter, so it cannot import `unisono`.
"""

import json
import socket
import sys
from contextlib import suppress
from itertools import pairwise


def main() -> None:
    """Serve one monitor connection at a time, until the `quit` command."""
    options = dict(pairwise(sys.argv))
    results = {
        "query-name": {"name": options["-name"]},
        "query-uuid": {"UUID": options["-uuid"]},
        "query-status": {"status": "running", "running": True},
    }
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(options["-qmp"].removeprefix("unix:").removesuffix(",server=on,wait=off"))
        listener.listen()
        while True:
            connection, _ = listener.accept()
            with suppress(OSError), connection, connection.makefile("rw") as stream:
                print(json.dumps({"QMP": {"capabilities": []}}), file=stream, flush=True)
                for request in map(json.loads, stream):
                    reply = {"return": results.get(request["execute"], {})}
                    print(json.dumps(reply), file=stream, flush=True)
                    if request["execute"] == "quit":
                        return


if __name__ == "__main__":
    main()
