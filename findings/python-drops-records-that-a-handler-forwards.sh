#!/usr/bin/env bash
# CPython 3.13.5: while a log handler runs, every logger is silently disabled in that thread, even an unrelated one.
#
# A handler that forwards records to another logger, as a daemon does to collect its libraries' messages, loses all of
# them. Python 3.13.7 delivers them. Debian 13's 3.13.5-2+deb13u5 does not have the code that drops them.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT

cat >"$folder/program.py" <<'END'
import logging.handlers, platform, sys

class Forwarder(logging.Handler):
    def emit(self, record):
        target.warning(record.getMessage())

source, target, sink = logging.Logger("library"), logging.Logger("daemon"), logging.handlers.BufferingHandler(10)
source.addHandler(Forwarder())
target.addHandler(sink)
source.warning("the disk is full")
print(f"Python {platform.python_version()}: {len(sink.buffer)} of 1 records arrived")
if len(sink.buffer) != int(sys.argv[1]):
    raise SystemExit("the behaviour has changed")
END
check() { # check VERSION RECORDS
  MAMBA_ROOT_PREFIX="$folder/root" micromamba create -q -y -p "$folder/$1" -c conda-forge "python=$1" >/dev/null
  "$folder/$1/bin/python" "$folder/program.py" "$2"
}
check 3.13.5 0
check 3.13.7 1
