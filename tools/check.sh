#!/usr/bin/env bash
# Run all static checks, continuing after failures. Print the command line of each check that fails.
set -u
cd "$(dirname "$0")/.."
bin=${BIN:-.venv/bin}
failed=()

run() { # run NAME COMMAND...
  local name=$1 output
  shift
  if output=$("$@" 2>&1); then
    printf 'ok      %s\n' "$name"
  else
    printf '%s\n' "$output"
    printf 'FAILED  %s: %s\n' "$name" "$*"
    failed+=("$name")
  fi
}

run format "$bin/ruff" format --check --quiet --diff .
run lint "$bin/ruff" check --quiet --output-format concise .
run types "$bin/mypy" --no-error-summary
run layers "$bin/lint-imports" --no-cache
run spelling "$bin/codespell" src tests tools examples bench model docs debian README.md \
  CONTRIBUTING.md RELEASING.md CHANGELOG.md SECURITY.md Makefile noxfile.py pyproject.toml
run tidy "$bin/pytest" -q -n 2 -p no:randomly -p no:cacheprovider tests/tidy

if [ "${#failed[@]}" -gt 0 ]; then
  printf '%d of the checks failed: %s\n' "${#failed[@]}" "${failed[*]}"
  exit 1
fi
echo 'all checks passed'
