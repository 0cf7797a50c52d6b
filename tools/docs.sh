#!/usr/bin/env bash
# Check the generated pages, build the documentation with warnings as errors, and run its doctests.
set -euo pipefail
cd "$(dirname "$0")/.."
bin=${BIN:-.venv/bin}

"$bin/pytest" -q -p no:randomly -p no:cacheprovider tests/tidy -k generated
"$bin/sphinx-build" -q -W --keep-going -b html docs docs/_build/html
"$bin/sphinx-build" -q -W --keep-going -b doctest docs docs/_build/doctest
echo 'documentation: docs/_build/html/index.html'
