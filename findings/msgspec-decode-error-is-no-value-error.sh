#!/usr/bin/env bash
# msgspec 0.19.0 (Debian 13) and 0.20.0: `except ValueError` does not catch msgspec's errors, although it does since 0.21.0.
#
# One handler around `msgspec.convert(json.loads(data), Type)` therefore passes every test with a recent msgspec. With an
# older one, it still catches damaged JSON, but lets valid JSON of the wrong shape through as an unhandled exception.
cd "$(dirname "$0")"
packages=(msgspec==0.19.0)
. ./python.sh
check() { # check VERSION HANDLER
  venv/bin/pip install --quiet "msgspec==$1"
  observe <<END
import msgspec

try:
    msgspec.convert("one", int)
except ValueError:
    handler = "ValueError"
except msgspec.ValidationError:
    handler = "ValidationError"
expect(f"msgspec {msgspec.__version__}: the first handler that matches", handler, "$2")
END
}
check 0.19.0 ValidationError
check 0.20.0 ValidationError
check 0.21.0 ValueError
