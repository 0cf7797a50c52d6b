#!/usr/bin/env bash
# Check the generated pages and the examples, and build the documentation with warnings as errors.
set -euo pipefail
cd "$(dirname "$0")/.."
bin=${BIN:-.venv/bin}

"$bin/pytest" -q -p no:randomly -p no:cacheprovider tests/tidy -k "generated or forge"
"$bin/sphinx-build" -q -W --keep-going -b html docs docs/_build/html
echo 'documentation: docs/_build/html/index.html'
