# make run      start a single member with default options on http://127.0.0.1:2379
# make quick    lint and the fast unit tests, in under a minute
# make test     run everything that CI runs
# make help     list all targets

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DELETE_ON_ERROR:
.DEFAULT_GOAL := help

# The interpreter to use; without it tools/environment.py chooses the best one installed.
PYTHON ?=
VENV := .venv
BIN := $(VENV)/bin
SERVER := $(VENV)/server.stamp
TESTS := $(VENV)/tests.stamp
PYTEST := $(BIN)/python -m pytest
# Processes that run tests; more of them where servers mostly wait, for elections and time-outs.
WORKERS ?= 2
WAITING_WORKERS ?= 4
# Tests of one file share members.
BY_FILE := --dist loadfile --no-loadscope-reorder
# The rooms of which every branch is tested, each by its own tests; the slow ones would take
# twice their time where branches are counted, and none is theirs alone.
COMPLETE := raft replica/apply store/v2 store/mvcc replica/storage

export PIP_DISABLE_PIP_VERSION_CHECK := 1
export PIP_ROOT_USER_ACTION := ignore
# Tests start members by the hundred, and each would compile all sources anew.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help run compiled native quick test tools format lint types imports unit simulation conformance \
	integration browser on-native fresh docs deb release picture tables proto news bench bench-check \
	soak constraints clean

help: ## show this list of targets
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed 's/:.*## /\t/' | expand -t 14

# An environment that was never finished, was moved with its folder, or has another
# interpreter than it was made with or than is asked for, is made anew.
INTERPRETER := $(if $(PYTHON),$(shell command -v $(PYTHON)),$(BIN)/python)
ifneq ($(shell cat $(VENV)/made 2> /dev/null),$(realpath $(VENV)) $(realpath $(INTERPRETER)))
.PHONY: $(SERVER) $(TESTS)
endif
ENVIRONMENT := PYTHON='$(PYTHON)' $(or $(PYTHON),python3) tools/environment.py $(VENV)
ENVIRONMENT_INPUTS := constraints.txt pyproject.toml setup.py tools/environment.py

$(SERVER): $(ENVIRONMENT_INPUTS)
	@$(ENVIRONMENT)
	@touch $@

$(TESTS): $(ENVIRONMENT_INPUTS)
	@$(ENVIRONMENT) --tests
	@touch $@ $(SERVER)

# Native code of the busiest rooms (docs/design/compiled.rst), while no source is newer.
NATIVE := build/compiled
CURRENT = $(shell [ -e $(NATIVE)/stamp ] && \
	[ -z "$$(find setup.py kvd \( -name '*.py' -o -name '*.binpb' \) -newer $(NATIVE)/stamp)" ] && \
	echo $(CURDIR)/$(NATIVE))

run: $(SERVER) ## start a single member with default options on http://127.0.0.1:2379
	@[ -n '$(CURRENT)' ] || echo "running as plain Python; 'make compiled' takes a few minutes" \
		"and can double kvd's throughput" >&2
	@PYTHONPATH='$(CURRENT)' exec $(BIN)/kvd

compiled: $(if $(CURRENT),,native) ## compile the hot paths to native code, which make run then uses

# In CI it is made for tests alone, and the compiler takes half of the time.
native: $(TESTS)
	@rm -rf $(NATIVE)
	@mkdir -p $(NATIVE)
	@touch $(NATIVE)/begun
	@echo "compiling; this takes a few minutes ..."
	@KVD_COMPILE=1 KVD_OPTIMISE=$(if $(CI),0,2) $(BIN)/python -m pip wheel -q --no-build-isolation --no-deps \
		-w $(NATIVE)/wheel . > $(VENV)/compiled.log 2>&1 || { \
		grep -m 5 error $(VENV)/compiled.log; \
		echo "compilation failed (it needs gcc and python3-dev); see $(VENV)/compiled.log"; exit 1; }
	@$(BIN)/python -m pip install -q --no-deps --target $(NATIVE) $(NATIVE)/wheel/*.whl
	@mv $(NATIVE)/begun $(NATIVE)/stamp

# The packages whose tests are in memory and fast. Keep their total under a minute.
QUICK := raft replica/apply store/v2 store/mvcc store/membership replica/storage replica/node frontend/grpc
quick: lint imports ## lint and run the fast unit tests, in under a minute
	@$(PYTEST) -n $(WORKERS) -m "not slow" $(QUICK:%=tests/%)

# Three stages at a time: integration waits for most of its time, so it begins, and others compute
# beside it. Stages that start servers take turns, for these choose ports by the number of a worker.
# The comparison with etcd is a part of on-native.
test: ## run everything that CI runs
	@$(MAKE) --no-print-directory --jobs=2 tools $(TESTS)
	@$(MAKE) --no-print-directory --jobs=3 ONCE=yes \
		integration lint types imports docs compiled simulation unit browser on-native

# With ONCE the tools are there: a stage that waits for them again begins behind all others.
ifdef ONCE
browser: integration
on-native: browser
else
integration browser on-native: tools
endif

# Debian's etcd, etcdctl, curl, wrk, iproute2, chromium: the oracle and the clients.
tools:
	@bash tests/tools.sh

format: $(TESTS) ## format the code and apply ruff's automatic fixes
	@$(BIN)/ruff check -q --fix-only .
	@$(BIN)/ruff format -q .
	@$(BIN)/ruff check -q .

lint: $(TESTS) ## check formatting and lint rules with ruff
	@$(BIN)/ruff format --check -q . || \
		{ $(BIN)/ruff format --check . ; exit 1; }
	@$(BIN)/ruff check -q .

types: $(TESTS) ## check types with mypy in strict mode
	@$(BIN)/mypy --no-error-summary kvd

imports: $(TESTS) ## check that imports follow the package layers
	@$(BIN)/lint-imports --no-cache > $(VENV)/imports.log 2>&1 || \
		{ cat $(VENV)/imports.log; exit 1; }

unit: $(TESTS) ## run unit tests; the core packages need 100 % branch coverage
	@rm -f .coverage .coverage.*
	@$(BIN)/coverage run -m pytest -n $(WORKERS) -m "not slow" $(COMPLETE:%=tests/%)
	@$(BIN)/coverage combine -q
	@$(BIN)/coverage report --fail-under=100 > /dev/null || \
		{ $(BIN)/coverage report; exit 1; }
	@echo "100 % branch coverage in $(COMPLETE)"
	@$(PYTEST) -n $(WORKERS) -m slow $(COMPLETE:%=tests/%)
	@$(PYTEST) -n $(WORKERS) $(COMPLETE:%=--ignore=tests/%) \
		--ignore=tests/simulation --ignore=tests/conformance --ignore=tests/integration \
		--ignore=tests/browser --ignore=tests/fresh

simulation: $(TESTS) ## run whole clusters on a simulated clock, network and disk
	@$(PYTEST) -n $(WORKERS) tests/simulation $(ELSEWHERE)

conformance: $(TESTS) tools ## compare kvd's responses with those of etcd 3.4
	@$(PYTEST) -n $(WAITING_WORKERS) $(BY_FILE) tests/conformance

integration: $(TESTS) ## test real processes with real clients, including kill -9
	@$(PYTEST) -n $(WAITING_WORKERS) $(BY_FILE) tests/integration $(ELSEWHERE)

browser: $(TESTS) ## test the web UI in Debian's Chromium
	@$(PYTEST) -n $(WAITING_WORKERS) $(BY_FILE) tests/browser

# What native code could get wrong: each request and each answer, whole members, a process, a disk.
# Planted bugs stay with the source, for what is compiled cannot be patched. All of integration
# is for a release.
ON_NATIVE = tests/simulation/test_seeds.py tests/conformance tests/integration/test_process.py \
	tests/replica/storage/test_disk.py
# make test runs them on native code alone; what they find there they would find in the source.
ELSEWHERE = $(if $(ONCE),$(ON_NATIVE:%=--ignore=%))

on-native: compiled ## test the native build; choose tests with ON_NATIVE="tests/integration"
	@PYTHONPATH=$(CURDIR)/$(NATIVE) KVD_TESTED=compiled $(PYTEST) \
		-o pythonpath="$(NATIVE) ." -n $(WAITING_WORKERS) $(BY_FILE) $(ON_NATIVE)

# As root. Not a part of test: it takes minutes, the usual ports and the network.
fresh: $(TESTS) ## follow the installation and recovery guides on a clean Debian 12 and 13
	@$(PYTEST) -x tests/fresh

docs: $(TESTS) ## build the manual in docs/_build/html
	@$(PYTEST) -q tests/test_documents.py
	@$(BIN)/sphinx-build -q -n -E -W docs docs/_build/html
	@echo "documentation: docs/_build/html/index.html"

# Takes four minutes, and looks as it should where fonts-inter and fonts-jetbrains-mono are.
# The members' data is in memory, so that a slow disk is no part of the picture.
picture: $(TESTS) tools ## retake the web UI screenshot for the README and the manual
	@KVD_REWRITE=1 $(PYTEST) --basetemp=/dev/shm/kvd-picture tests/browser/test_picture.py
	@rm -rf /dev/shm/kvd-picture

deb: compiled ## build a Debian package for this machine's Debian release
	@bash tools/debian.sh $(BIN)/python $(NATIVE)/wheel/*.whl

# As root; takes debootstrap, the network, and half an hour on two cores.
release: $(SERVER) ## build the source archive, wheels and Debian packages in dist
	@bash tools/release.sh $(BIN)/python $(VERSIONS)

# To be run after an option was added or changed in kvd/server/options.
tables: $(TESTS) ## regenerate the option and metric tables in docs and conf
	@KVD_REWRITE=1 $(PYTEST) -q tests/test_documents.py

proto: $(TESTS) ## compile proto/ into the descriptor set and type stubs in kvd/store/mvcc
	@$(BIN)/python tools/schema.py

news: $(TESTS) ## preview the release notes of the next release
	@$(BIN)/towncrier build --draft --version next

# ETCD="/usr/bin /opt/etcd-3.5": beside these releases. LARGE=yes: with a million keys.
bench: $(TESTS) tools ## benchmark kvd against etcd; options: LARGE=yes, ETCD=DIRECTORIES
	@$(BIN)/python bench/run.py --build '$(CURRENT)' $(ETCD:%=--etcd %) $(LARGE:%=--large)

bench-check: $(TESTS) ## compare instructions per request with the baseline; needs valgrind
	@$(BIN)/python bench/instructions.py --build '$(CURRENT)'

# MINUTES=5 make soak: a short one, with a fault of each kind.
soak: $(TESTS) tools ## run three members under load and faults, alongside etcd; MINUTES=60
	@$(BIN)/python bench/soak.py --build '$(CURRENT)' --minutes $(or $(MINUTES),60)

# Resolves with the oldest supported Python, whose choices also run on the newer ones.
RESOLVED := build/constraints
constraints: ## update the pinned dependency versions in constraints.txt; needs Python 3.11
	@$(or $(PYTHON),python3.11) -m venv --clear $(RESOLVED)
	@$(RESOLVED)/bin/python -m pip install -q --no-compile --upgrade setuptools '.[test]'
	@{ grep '^#' constraints.txt; \
		$(RESOLVED)/bin/python -m pip freeze --all --exclude pip --exclude txkvd; \
		} > $(RESOLVED)/constraints.txt
	@mv $(RESOLVED)/constraints.txt constraints.txt
	@rm -rf $(RESOLVED)
	@echo "updated constraints.txt; run make test before you commit it"

clean: ## remove build output and the virtual environment, but not member data
	rm -rf $(VENV) docs/_build .mypy_cache .ruff_cache .pytest_cache .hypothesis \
		.import_linter_cache .coverage .coverage.* *.egg-info build dist
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
