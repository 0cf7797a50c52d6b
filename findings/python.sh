# Helpers sourced by the scripts in this directory that examine Python libraries. Installs the packages in the
# `packages` array into a temporary virtual environment, which is removed on exit. Needs no root.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --no-compile "${packages[@]}"
cd "$folder"

observe() { # run the Python program on standard input, which may call expect(what, seen, expected)
  {
    cat <<'END'
def expect(what, seen, expected):
    print(f"{what}: {seen!r}")
    if seen != expected:
        raise SystemExit(f"the behaviour has changed: expected {expected!r}")
END
    cat
  } >program.py
  venv/bin/python program.py
}
