"""Write continuously through the member at a URL, and append each acknowledged key to a file."""

import sys
import time
from pathlib import Path
from uuid import uuid4

from unisono import blocking


def write(url: str, file: Path) -> None:
    with file.open("a") as acknowledged, blocking.connect(url, timeout=300) as cluster:
        load = cluster.open("load", blocking.Dict)
        while True:
            load.set(key := uuid4().hex, True)
            print(key, file=acknowledged, flush=True)
            time.sleep(0.02)


if __name__ == "__main__":
    write(sys.argv[1], Path(sys.argv[2]))
