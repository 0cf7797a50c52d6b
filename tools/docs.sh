#!/usr/bin/env bash
# Build the documentation with warnings as errors. `make check` checks its generated parts and examples.
set -euo pipefail
cd "$(dirname "$0")/.."
bin=${BIN:-.venv/bin}

"$bin/sphinx-build" -q -W --keep-going -b html docs docs/_build/html
echo 'documentation: docs/_build/html/index.html'
