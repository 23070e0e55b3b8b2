# Every task of the project. `make help` lists them.
# The machine needs Python 3.14 or newer, git and make. Everything else is installed into .venv.

# The first of these that starts. The shims of pyenv ignore .python-version if PYENV_VERSION is set.
PYTHON ?= $(shell for version in $$(cat .python-version) 3.15 3; do \
	PYENV_VERSION=$$version python$$version -c 'import sys; print(sys.executable)' 2>/dev/null \
	&& break; done)
VENV := .venv
BIN := $(VENV)/bin
# Touched after an installation, which is repeated only if pyproject.toml is newer. `make run` needs
# the packages of the server, all other targets those of development too.
SERVER_STAMP := $(VENV)/.installed-server
STAMP := $(VENV)/.installed
# More workers than two cores can run, because the tests of real processes mostly wait.
PYTEST_ARGS ?= -n 4 --dist worksteal
MARKERS ?= not extended
# Options for `make run` and others, for example ARGS="--port 6379".
ARGS ?=
# Number of histories for `make simulate`.
SEEDS ?= 100
MESSAGES ?= 10000
# Duration of `make fuzz` and `make failovers`.
SECONDS ?= 60
# Size of the data for `make moves`.
MEGABYTES ?= 50

# Many container images set this. Every process that the tests start would compile all sources.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help install run check test test-all test-long test-upgrade test-quick system-packages lint format docs bench clean simulate simulate-hostile simulate-swim

help: ## list the targets
	@printf 'Meridian: make TARGET\n\n'
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)$$/\1\t\2/p' $(MAKEFILE_LIST) \
		| while IFS="$$(printf '\t')" read -r target text; do \
			printf '  %-16s %s\n' "$$target" "$$text"; done

install: $(STAMP) ## create .venv with all packages for development

$(STAMP): pyproject.toml .ci/virtual-environment
	@.ci/virtual-environment "$(PYTHON)" "$(VENV)" '.[dev]'
	@touch $(SERVER_STAMP) $@

$(SERVER_STAMP): pyproject.toml .ci/virtual-environment
	@.ci/virtual-environment "$(PYTHON)" "$(VENV)" .
	@touch $@

run: $(SERVER_STAMP) ## serve on 127.0.0.1:7401 with data in ./data; options in ARGS="..."
	@exec $(BIN)/meridian $(ARGS)

check: $(STAMP) ## about a minute: write, kill -9, read again; then quick tests of storage and commands
	$(BIN)/python -m pytest -q tests/process/test_data_survives.py -k "killed_server and everysec"
	$(BIN)/python -m pytest -q $(PYTEST_ARGS) -m 'not slow and not process' -k 'not crash and not damage' \
		tests/storage tests/meridian_resp/keyspace tests/meridian_resp/types \
		tests/meridian_resp/protocol

system-packages: $(STAMP) ## install redis-server and other programs for the tests, if allowed
	@.ci/system-packages
	@.ci/node-packages

# Hashes decide the order of keys in sets and in the cache, and so the course of simulated histories.
test test-quick simulate: export PYTHONHASHSEED ?= 0

# arq is installed without its dependencies, because it asks for an older redis-py than the others.
test: $(STAMP) system-packages ## run all but the longest scenarios (options for pytest in PYTEST_ARGS="...")
	@[ $(VENV)/.installed-applications -nt pyproject.toml ] || { \
		$(BIN)/python -m pip install --quiet --disable-pip-version-check --editable '.[applications,deployment]' && \
		$(BIN)/python -m pip install --quiet --disable-pip-version-check --no-deps 'arq>=0.28,<0.29' && \
		touch $(VENV)/.installed-applications; } || \
		printf 'meridian: the tests of some applications are SKIPPED; all others run.\n'
	$(BIN)/python -m pytest -m '$(MARKERS)' $(PYTEST_ARGS)

test-all: ## run all tests, as continuous integration does
	$(MAKE) test MARKERS=

test-long: ## run all tests with more seeds, examples and crash points
	LONG_TESTS=1 $(MAKE) test-all PYTEST_ARGS="$(PYTEST_ARGS) --timeout 1200"

test-upgrade: $(STAMP) ## upgrade a running cluster from an earlier commit, FROM=HEAD
	UPGRADE_FROM=$(or $(FROM),HEAD) $(BIN)/pytest tests/process/test_cluster_upgrade.py

test-quick: $(STAMP) ## run the tests that take less than a second each
	$(BIN)/python -m pytest $(PYTEST_ARGS) -m 'not slow'

.PHONY: fuzz
fuzz: $(STAMP) system-packages ## compare random commands with redis-server for SECONDS=60
	FUZZ_SECONDS=$(SECONDS) FUZZ_SEED=$(SEED) $(BIN)/python -m pytest -q --timeout 0 --tb line \
		compat_tests/test_random_sequences.py

lint: $(STAMP) ## check style, formatting, types and layers
	@failed=; \
	for check in "ruff check ." "ruff format --check ." "mypy" "lint-imports setup.cfg"; do \
		printf '==> %s\n' "$$check"; \
		$(BIN)/$$check || failed="$$failed, $$check"; \
	done; \
	[ -z "$$failed" ] || { printf 'failed: %s\n' "$${failed#, }" >&2; exit 1; }

format: $(STAMP) ## fix style and formatting where ruff can
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

docs: $(STAMP) ## regenerate the generated pages of docs/
	$(BIN)/python -m tools.generate_docs
	$(BIN)/python -m compat_tests.render

bench: $(STAMP) system-packages ## compare with redis-server; options in ARGS="..."
	$(BIN)/meridian-bench compare $(ARGS)

simulate: $(STAMP) ## simulate clusters under faults, SEEDS=100 histories
	$(BIN)/python -m tests.sim.replication.simulation --seeds $(SEEDS)
	$(BIN)/python -m tests.sim.replication.simulation --seeds $(SEEDS) --engine
	$(BIN)/python -m tests.sim.replication.simulation --seeds $(SEEDS) --datacenters
	$(BIN)/python -m tests.sim.replication.simulation --seeds $(SEEDS) --missed-moves
	$(BIN)/python -m tests.sim.replication.simulation --seeds $(SEEDS) --restores-in-turn
	$(BIN)/python -m tests.sim.replication.simulation --seeds $(SEEDS) --cancelled-moves
	$(BIN)/python -m tests.sim.server_simulation --seeds $(SEEDS)
	$(BIN)/python -m tests.sim.server_simulation --seeds $(SEEDS) --mixed
	$(BIN)/python -m tests.sim.server_simulation --seeds $(SEEDS) --mixed --all-faults
	$(BIN)/python -m tests.sim.command_simulation --seeds $(SEEDS)
	$(BIN)/python -m tests.sim.command_simulation --seeds $(SEEDS) --cluster
	$(BIN)/python -m tests.sim.search_simulation --count $(SEEDS)
	$(BIN)/python -m tests.sim.cluster_simulation --seeds $(SEEDS) $(ARGS)

.PHONY: failovers moves
failovers: $(STAMP) ## kill, pause and restart five nodes for SECONDS=60; check linearizability
	$(BIN)/python -m tests.process.failovers --seconds $(SECONDS) $(ARGS)

moves: $(STAMP) system-packages ## move MEGABYTES=50 between nodes under load, also with kill -9
	$(BIN)/meridian-bench moves --megabytes $(MEGABYTES) $(ARGS)

simulate-hostile: $(STAMP) ## send forged messages to a simulated cluster, MESSAGES=10000 to each node
	$(BIN)/python -m tests.sim.hostile_simulation --messages $(MESSAGES) $(ARGS)

simulate-swim: $(STAMP) ## measure gossip with 500 simulated nodes, for docs/protocols/gossip.md
	$(BIN)/python -m tests.sim.swim_simulation --nodes 500 --check --write $(ARGS)

clean: ## remove .venv and caches, but not ./data
	rm -rf $(VENV) build dist *.egg-info .mypy_cache .ruff_cache .pytest_cache \
		.hypothesis .import_linter_cache .coverage
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
