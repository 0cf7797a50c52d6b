#!/usr/bin/env bash
# The stages of `make release-check`. A stage that fails does not keep the others from running.
set -u
cd "$(dirname "$0")/../.."
: "${BIN:?run this with make release-check}"
if [ "$(id -u)" -ne 0 ]; then
  echo 'release-check needs root, for network namespaces and containers' >&2
  exit 1
fi
status=0
summary=

stage() { # stage NAME COMMAND...
  local name=$1 start=$SECONDS outcome=passed
  shift
  printf '\n== %s\n' "$name"
  "$@" </dev/null || { outcome=FAILED && status=1; }
  summary+=$(printf '\n%-16s%3d min %02d s  %s' "$name" $(((SECONDS - start) / 60)) $(((SECONDS - start) % 60)) "$outcome")
}

run_list() { # run_list NAME WORKERS
  local tests
  mapfile -t tests < <(grep '^tests/' "tests/release/$1.txt")
  $PYTEST -v --durations=20 --no-skips -m slow -n "$2" "${tests[@]}"
}

stage 'parallel tests' run_list parallel $((3 * WORKERS)) # see tests/support/scheduling.py
stage 'serial tests' run_list serial 0
stage versions "$BIN/nox"
printf '%s\n%-16s%3d min\n' "$summary" total $((SECONDS / 60))
exit "$status"
