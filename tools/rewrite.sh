#!/usr/bin/env bash
# Format the code, regenerate all generated files, and summarise the changes for review.
set -euo pipefail
cd "$(dirname "$0")/.."
bin=${BIN:-.venv/bin}

"$bin/ruff" check --quiet --fix-only .
"$bin/ruff" format --quiet .

shopt -s extglob
# Run generate_blocking.py first, because the other generators import its output.
for tool in tools/generate_blocking.py tools/draw_states.py tools/generate_!(blocking).py; do
  tool=${tool%.py}
  "$bin/python" -m "${tool/\//.}"
done
if compgen -G "tests/scenarios/*.txt" >/dev/null; then
  UNISONO_REWRITE=1 "$bin/pytest" -q -p no:randomly tests/testing/simulator/test_scenarios.py -k expected_output
fi
git --no-pager diff --stat 2>/dev/null || true
