# One command for each thing that one does with this repository. Every target sets up what it needs.
#
#   make demo        replicate a store across three local processes, and kill and restart one of them
#   make check       format, lint, types, layers, spelling, tidy tests: under a minute
#   make test        what needs neither root nor other programs: about a minute and a half
#   make test-all    the rest: as root beside real Corosync daemons, in a browser, long runs (15 minutes)
#   make acceptance  runs that take hours, by hand; their results go into build/acceptance.jsonl
#   make sim         the ring in the simulator, SEEDS seeds from FIRST on
#   make mutants     plant every known small bug, find the seed at which a checker notices it
#   make bench       speed beside Corosync, by hand, on a quiet machine
#   make docs        the documentation, warnings are errors, examples are run
#   make rewrite     write every generated file again
#   make all         check, docs, test, test-all
#   make clean       remove what the targets above made
#
# PYTHON=/path/to/python3 chooses the interpreter; BROWSER= leaves Chromium out of test-all.

VENV ?= .venv
BIN := $(VENV)/bin
PYTHON ?=
BROWSER ?= browser
SEEDS ?= 300
FIRST ?= 1
NODES ?= 0
WORKERS ?= 2
PYTEST_ARGS ?=
ACCEPTANCE_ARGS ?=
DEMO_ARGS ?=
BENCH_ARGS ?=
MUTANTS ?=

# Without compiled files every worker of the tests, and every daemon that they start, would compile all
# that it loads, whatever the caller's environment says; they lie outside the sources.
export PYTHONDONTWRITEBYTECODE :=
export PYTHONPYCACHEPREFIX := $(abspath $(VENV))/pycache
export PYTHON

PYTEST := $(BIN)/pytest -n $(WORKERS) --dist loadfile

.PHONY: run dev daemons setup demo check format test test-all acceptance sim mutants bench docs \
    rewrite all clean
.NOTPARALLEL:

run dev:
	@bash tools/setup.sh $@ "$(VENV)"

daemons:
	@bash tools/setup.sh $@

setup: dev daemons
	@bash tools/setup.sh libvirt "$(VENV)"
	@for what in $(BROWSER); do bash tools/setup.sh "$$what"; done

demo: run
	@$(BIN)/unisono demo $(DEMO_ARGS)

check: dev
	@BIN="$(BIN)" bash tools/check.sh

format: dev
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

test: dev
	@echo 'about a minute and a half on two idle cores'
	@UNISONO_EXAMPLES=25 $(PYTEST) --ignore tests/tidy -m "not (root or interop or long or slow)" $(PYTEST_ARGS)

test-all: setup
	@echo 'about 15 minutes on two idle cores; what fails is named at once'
	@$(PYTEST) -m "(root or interop or long or hypothesis) and not slow" $(PYTEST_ARGS)

acceptance: setup
	@$(BIN)/pytest -v -p no:randomly -m slow --record $(ACCEPTANCE_ARGS)

sim: run
	@$(BIN)/unisono-sim --seed $(FIRST) --seeds $(SEEDS) --nodes $(NODES) --jobs $(WORKERS)

mutants: dev
	@$(BIN)/python -m tests.mutants --jobs $(WORKERS) $(MUTANTS)
	@$(BIN)/python -m tools.generate_properties

bench: dev daemons
	@$(BIN)/python -m bench $(BENCH_ARGS)

docs: dev
	@BIN="$(BIN)" bash tools/docs.sh

rewrite: dev
	@BIN="$(BIN)" bash tools/rewrite.sh

all: check docs test test-all

clean:
	@if [ -e "$(VENV)/pyvenv.cfg" ]; then rm -rf "$(VENV)"; fi
	rm -rf docs/_build build dist .mypy_cache .ruff_cache .pytest_cache .hypothesis \
	    .import_linter_cache htmlcov .coverage .coverage.*
	find src tests tools examples bench docs -name __pycache__ -type d -prune -exec rm -rf {} + 2>/dev/null || true
