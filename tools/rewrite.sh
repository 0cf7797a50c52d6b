#!/usr/bin/env bash
# Write every generated file again; the difference is what there is to review.
set -euo pipefail
cd "$(dirname "$0")/.."
bin=${BIN:-.venv/bin}

shopt -s extglob
# What the first one writes, others import.
for tool in tools/generate_blocking.py tools/draw_states.py tools/generate_!(blocking).py; do
  tool=${tool%.py}
  "$bin/python" -m "${tool/\//.}"
done
if compgen -G "tests/scenarios/*.txt" >/dev/null; then
  UNISONO_REWRITE=1 "$bin/pytest" -q -p no:randomly tests/testing/simulator/test_scenarios.py -k when_run
fi
git --no-pager diff --stat 2>/dev/null || true
