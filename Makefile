# Development tasks. Each target installs its own prerequisites. The times are for two idle cores.
#
#   make demo           kill a node of the cluster engine, then the primary of the store, and check the results
#   make check          check formatting, lint, types, layering, spelling and conventions (about a minute)
#   make test           run the quick tests, which need neither root nor external programs (six minutes)
#   make test-all       run the rest of CI's tests: root, interoperability, browser and long (23 minutes)
#   make release-check  run the slow tests in tests/release, and the quick tests with other versions (root, 100 minutes)
#   make extended-check run the remaining slow tests, such as outside suites and booted guests (root, a day)
#   make fuzz           run every generator with fresh seeds until Ctrl-C, or for MINUTES; ONLY=store selects some
#   make coverage       run `test` and `test-all` with branch coverage, and report it for each package
#   make mutants        inject each known bug and find a seed for which a checker detects it
#   make model          check the models of replication and fencing with spin (15 minutes; MODEL_ARGS=--quick)
#   make bench          compare performance with Corosync; bench/README.md has the other benchmarks
#   make docs           build the documentation, with warnings as errors
#   make deb            build the packages for Debian 13 in build/deb (as root, except on Debian 13)
#   make rewrite        format the code and regenerate all generated files
#   make setup          install the development tools and, as root, the programs to test against
#   make clean          remove the virtual environment, build output and caches
#
# PYTHON=/path/to/python3 selects the interpreter. Set BROWSER= to skip installing Chromium.

VENV ?= .venv
BIN := $(VENV)/bin
PYTHON ?=
BROWSER ?= browser
WORKERS ?= 2
PYTEST_ARGS ?=
MINUTES ?=
ONLY ?=
FUZZ_ARGS ?=
DEMO_ARGS ?=
BENCH_ARGS ?=
MUTANTS ?=
MODEL_ARGS ?=
DEB_ARGS ?=

# Always cache bytecode, outside the source tree. Otherwise every test worker and every daemon that it starts would
# recompile all of its modules.
export PYTHONDONTWRITEBYTECODE :=
export PYTHONPYCACHEPREFIX := $(abspath $(VENV))/pycache
export PYTHON

install = bash tools/setup.sh $(1) "$(VENV)"

# The gates fix the order of the tests and of sets, so that a commit passes or fails for good.
PYTEST := env PYTHONHASHSEED=1 $(BIN)/pytest --randomly-seed=1 --dist loadfile

.PHONY: demo check test test-all release-check extended-check fuzz coverage mutants model bench docs deb rewrite setup clean
.NOTPARALLEL:

demo:
	@$(call install,run)
	@$(BIN)/unisono dev demo $(DEMO_ARGS)

check:
	@$(call install,dev)
	@BIN="$(BIN)" bash tools/check.sh

test:
	@$(call install,dev)
	@echo 'about six minutes on two idle cores'
	@UNISONO_EXAMPLES=25 $(PYTEST) -n $(WORKERS) --ignore tests/tidy -m "not (root or interop or long or slow)" $(PYTEST_ARGS)

# Most of these tests wait for daemons. tests/support/scheduling.py explains the number of workers.
test-all: setup
	@echo 'about 23 minutes on two idle cores; failures are reported immediately'
	@$(PYTEST) -n $$((3 * $(WORKERS))) -m "(root or interop or long) and not slow" $(PYTEST_ARGS)

release-check: setup
	@$(call install,guests)
	@BIN="$(BIN)" PYTEST="$(PYTEST)" WORKERS=$(WORKERS) bash tests/release/run.sh

extended-check: setup
	@$(call install,guests)
	@$(PYTEST) -v -m slow $$(grep '^tests/' tests/release/extended.txt) $(PYTEST_ARGS)

fuzz: setup
	@$(BIN)/python -m tests.campaigns --jobs $(WORKERS) $(MINUTES:%=--minutes %) $(ONLY) $(FUZZ_ARGS)

# The one test that is left out would take the imports of coverage.py for those of the daemon.
coverage: setup
	@$(BIN)/python -m tools.measure_coverage $(MAKE) --keep-going --no-print-directory test test-all \
	    PYTEST_ARGS="--deselect tests/engine/daemon/test_main.py::test_daemon_does_not_import_unneeded_heavy_modules $(PYTEST_ARGS)"

mutants:
	@$(call install,dev)
	@$(BIN)/python -m tests.mutants --jobs $(WORKERS) $(MUTANTS)
	@$(BIN)/python -m tools.generate_properties

model:
	@$(call install,run)
	@$(call install,spin)
	@$(BIN)/python -m model $(MODEL_ARGS)

bench:
	@$(call install,dev)
	@$(call install,daemons)
	@$(BIN)/python -m bench.engine $(BENCH_ARGS)

docs:
	@$(call install,dev)
	@BIN="$(BIN)" bash tools/docs.sh

deb:
	@bash tools/build_deb.sh $(DEB_ARGS)

rewrite:
	@$(call install,dev)
	@BIN="$(BIN)" bash tools/rewrite.sh

setup:
	@for what in dev daemons spin libvirt helm prometheus $(BROWSER); do $(call install,$$what) || exit; done

clean:
	@if [ -e "$(VENV)/pyvenv.cfg" ]; then rm -rf "$(VENV)"; fi
	rm -rf docs/_build build dist .mypy_cache .ruff_cache .pytest_cache .hypothesis \
	    .import_linter_cache htmlcov .coverage .coverage.*
	find src tests tools examples bench model docs -name __pycache__ -type d -prune -exec rm -rf {} + 2>/dev/null || true
