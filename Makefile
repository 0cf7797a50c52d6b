# Development tasks. Each target installs its own prerequisites.
#
#   make demo        kill a node of the cluster engine, then the primary of the store, and check the results
#   make check       check formatting, lint, types, layering, spelling and conventions (under a minute)
#   make test        run the quick tests, which need neither root nor external programs (three minutes)
#   make test-all    run the remaining tests: root, interoperability, browser and long (15 minutes)
#   make acceptance  run the slow tests and the fault campaigns (root, up to 90 minutes); AREA=store selects one area
#   make soak        run every slow test and guest, then fault campaigns until one fails; also takes AREA
#   make controls    run the tests whose subject is stock Corosync, etcd, Redis or the Spin model; also takes AREA
#   make sim         simulate the ring with SEEDS seeds, starting at FIRST (SIM_ARGS=--help for more)
#   make mutants     inject each known bug and find a seed for which a checker detects it
#   make model       check the models of replication and fencing with spin (15 minutes; MODEL_ARGS=--quick)
#   make bench       compare performance with Corosync; needs an idle machine
#   make faults      inject faults into real daemons, with Corosync as the control (root, 10 minutes)
#   make failover    compare failover times with etcd and Corosync (root, 10 minutes)
#   make docs        build the documentation, with warnings as errors, and run its examples
#   make deb         build the packages for Debian 13 in build/deb (as root, except on Debian 13)
#   make rewrite     regenerate all generated files
#   make all         check, docs, test, test-all
#   make clean       remove the virtual environment, build output and caches
#
# PYTHON=/path/to/python3 selects the interpreter. Set BROWSER= to skip installing Chromium.

VENV ?= .venv
BIN := $(VENV)/bin
PYTHON ?=
BROWSER ?= browser
SEEDS ?= 300
FIRST ?= 1
NODES ?= 0
WORKERS ?= 2
PYTEST_ARGS ?=
AREA ?=
DEMO_ARGS ?=
BENCH_ARGS ?=
MUTANTS ?=
MODEL_ARGS ?=
SIM_ARGS ?=
DEB_ARGS ?=

# Always cache bytecode, outside the source tree. Otherwise every test worker and every daemon that it starts would
# recompile all of its modules.
export PYTHONDONTWRITEBYTECODE :=
export PYTHONPYCACHEPREFIX := $(abspath $(VENV))/pycache
export PYTHON

PYTEST := $(BIN)/pytest -n $(WORKERS) --dist loadfile

.PHONY: run dev daemons spin setup demo check format test test-all acceptance sim mutants model bench \
    guests soak controls faults failover docs deb rewrite all clean
.NOTPARALLEL:

run dev:
	@bash tools/setup.sh $@ "$(VENV)"

daemons spin guests:
	@bash tools/setup.sh $@

setup: dev daemons spin
	@for what in libvirt helm; do bash tools/setup.sh "$$what" "$(VENV)" || exit; done
	@for what in prometheus $(BROWSER); do bash tools/setup.sh "$$what"; done

demo: run
	@$(BIN)/unisono dev demo $(DEMO_ARGS)

check: dev
	@BIN="$(BIN)" bash tools/check.sh

format: dev
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

test: dev
	@echo 'about three minutes on two idle cores'
	@UNISONO_EXAMPLES=25 $(PYTEST) --ignore tests/tidy -m "not (root or interop or long or slow)" $(PYTEST_ARGS)

test-all: setup
	@echo '10 to 15 minutes on two idle cores; failures are reported immediately'
	@$(PYTEST) -m "(root or interop or long) and not slow" $(PYTEST_ARGS)

acceptance: setup guests
	@$(BIN)/python -m tests.acceptance --jobs $(WORKERS) $(AREA)

soak: setup guests
	@$(BIN)/python -m tests.acceptance --jobs $(WORKERS) --soak $(AREA)

controls: setup guests
	@$(BIN)/pytest -v -p no:randomly -p tests.acceptance.plugin -m control $(AREA:%=--area=%) $(PYTEST_ARGS)

sim: run
	@$(BIN)/python -m tests.simulation --seed $(FIRST) --seeds $(SEEDS) --nodes $(NODES) --jobs $(WORKERS) $(SIM_ARGS)

mutants: dev
	@$(BIN)/python -m tests.mutants --jobs $(WORKERS) $(MUTANTS)
	@$(BIN)/python -m tools.generate_properties

model: run spin
	@$(BIN)/python -m model $(MODEL_ARGS)

bench: dev daemons
	@$(BIN)/python -m bench.engine $(BENCH_ARGS)

faults: dev daemons
	@$(BIN)/python -m bench.engine.faults $(BENCH_ARGS)

failover: dev daemons
	@$(BIN)/python -m bench.store.failover $(BENCH_ARGS)

docs: dev
	@BIN="$(BIN)" bash tools/docs.sh

deb:
	@bash tools/build_deb.sh $(DEB_ARGS)

rewrite: dev
	@BIN="$(BIN)" bash tools/rewrite.sh

all: check docs test test-all

clean:
	@if [ -e "$(VENV)/pyvenv.cfg" ]; then rm -rf "$(VENV)"; fi
	rm -rf docs/_build build dist .mypy_cache .ruff_cache .pytest_cache .hypothesis \
	    .import_linter_cache htmlcov .coverage .coverage.*
	find src tests tools examples bench model docs -name __pycache__ -type d -prune -exec rm -rf {} + 2>/dev/null || true
