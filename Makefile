# DFS: every command of daily work. `make help` lists them.
PYTHON ?= python3
PORT ?= 8180
MINUTES ?= 30
SEEDS ?= 1000
TESTS =
WORKERS ?= $(shell expr 2 \* $$(nproc)) # tests wait more than they compute
PREFIX ?= /usr/local
DESTDIR ?=
SBINDIR ?= /sbin# where mount(8) looks for its helpers
VENV := .venv
BIN := $(VENV)/bin
# A folder of downloads beside this file is no place for Python to import from: `copy` is the standard library's.
export PYTHONSAFEPATH := 1
# Tests start thousands of processes, each of which would compile DFS anew.
unexport PYTHONDONTWRITEBYTECODE
MODULE := $(BIN)/python dfslib/runtime/checkout.py# as python -m, for what lies here
# A test that hangs for 15 minutes ends the run, with its name and what it was doing. Nobody takes the place of its
# worker: pytest-xdist 3.8 would give the new one tests that are done, and wait for them for ever.
PARALLEL := -n $(WORKERS) --dist loadgroup --no-loadscope-reorder --max-worker-restart 0 \
	-o faulthandler_timeout=900 -o faulthandler_exit_on_timeout=true
# The folders of all tests have some 17 GB together, which would fill the disk for those that come later. So the
# folder of one that has passed goes at once, and another test may get its name.
PARALLEL += -o tmp_path_retention_policy=failed
RUNTIME := $(VENV)/.runtime-installed
DEV := $(VENV)/.dev-installed
PACKER := build/python# what make dist works with, and nobody else
PACKER_READY := $(PACKER)/.installed
LOWEST := build/venv-lowest
PYTHON_VERSION = $(shell sed -n 's/^ARG BASE_IMAGE=python:\([0-9.]*\).*/\1/p' Dockerfile)
OTHER_PYTHON = $(CURDIR)/build/python-$(PYTHON_VERSION)

# Every test belongs to exactly one of these targets (tests/suites.py). test-python and test-lowest repeat some.
ALL := test test-unit test-simulation test-seeds test-plants test-cluster test-upgrade test-faults test-database test-mount test-python test-lowest test-dist test-swarm test-mesh
PYTEST := $(BIN)/python -m pytest
SUITE = -m $(@:test-%=%) $(TESTS)

.PHONY: help setup up $(ALL) test-all soak simulate lint bench dist lock clean install uninstall

help: ## this list
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed 's/:.*##/\t/' | expand -t 17

setup: $(RUNTIME) ## make .venv from the lock file

up: $(RUNTIME) ## a namenode, 3 datanodes and a mount at ./mnt (with FUSE), state in ./var, until Ctrl-C
	@$(BIN)/python dfs.py up --datanodes 3 --data ./var --port $(PORT) $(if $(wildcard /dev/fuse),--mount ./mnt)

test: DFS_SEED ?= 1
test: $(DEV) ## the quick tests, with fixed seeds; TESTS=tests/unit: all tests of these paths, slow ones too
	DFS_SEED=$(DFS_SEED) PYTHONHASHSEED=0 $(PYTEST) $(PARALLEL) $(or $(TESTS),-m "not slow")

test-unit: ## the slow unit, contract and model tests
test-simulation: ## the slow scenarios of the simulated cluster
test-seeds: ## every trial of the simulator with new seeds
test-plants: PARALLEL += -raP # shows the seeds to record
test-plants: ## check that the simulator finds every planted fault
test-cluster: ## clusters of real processes
test-upgrade: ## stored clusters of every format, crashes during migrations, and the previous release: needs root
test-faults: ## real servers under load that are killed, cut off and given failing disks: needs root
test-database: ## namenodes on Redis and PostgreSQL
test-mount: ## mounts, POSIX behaviour and programs on a mount: needs /dev/fuse and root
test-unit test-simulation test-seeds test-plants test-cluster test-upgrade test-faults test-database test-mount: $(DEV)
	$(PYTEST) $(PARALLEL) $(SUITE)

test-python: TESTS = $(addprefix tests/unit/,runtime transfer mount namenode/group datanode/test_damage.py) tests/cluster/test_group.py
test-python: ## run the tests of tasks and connections with the image's Python, or PYTHON_VERSION=3.14: needs micromamba
	test -x "$(OTHER_PYTHON)/bin/python" || micromamba create -q -y -p "$(OTHER_PYTHON)" --override-channels -c conda-forge python=$(PYTHON_VERSION)
	$(MAKE) test PYTHON="$(OTHER_PYTHON)/bin/python" VENV=build/venv-$(PYTHON_VERSION) TESTS="$(TESTS)"

test-lowest: TESTS = $(addprefix tests/unit/,runtime transfer client cli namenode/group) tests/contract/test_database_log.py $(addprefix tests/cluster/,test_group.py test_tls.py test_filesystem_spec.py test_relayed_exports.py) tests/mount/test_command.py
test-lowest: $(LOWEST)/.installed ## test the code that uses libraries with the lowest version of each that pyproject.toml allows
	@# The warning is about the test classes of an old fsspec.
	$(LOWEST)/bin/python -m pytest -W 'ignore:Class-scoped fixture' $(PARALLEL) $(TESTS)

test-dist: $(DEV) dist ## make dist, and run the tests of dist/dfs: needs root, Debian
	$(PYTEST) $(SUITE)

test-swarm: $(DEV) ## run the tests of the image and of stacks on a swarm: needs root, docker.io, docker-compose, docker-registry, debootstrap
	$(PYTEST) $(SUITE)

test-mesh: $(DEV) ## behind a swarm's true routing mesh, in a virtual machine: needs qemu-system-x86 and what test-swarm needs
	$(PYTEST) -s $(SUITE)

test-all: ## lint and every test target, one after the other; names those that failed at the end
	@failed=; for target in lint $(ALL); do $(MAKE) $$target || failed="$$failed $$target"; done; \
	test -z "$$failed" || { echo "FAILED:$$failed"; exit 1; }

soak: $(DEV) ## faults for MINUTES=30, with new seeds, until something is lost; TRIAL=group: against groups with Raft alone; TRIAL=database (or redis, postgres): against namenodes on a database
	$(MODULE) tests.faults.soak --minutes $(MINUTES) $(if $(TRIAL),--trial $(TRIAL))

simulate: $(DEV) ## the whole cluster in one process with simulated time, network and faults: SEEDS=1000, from FIRST=1 on, or SEED=17; TRIAL=group, orders, opens, locks, contents, views, late_changes, attributes, reads, ranges, failed_syncs, restores, members, power_cuts, sharing or watchers; PLANT=NAME: with a fault to find
	@$(MODULE) tests.simulation $(if $(SEED),--seed $(SEED),--seeds $(SEEDS) $(if $(FIRST),--first $(FIRST))) $(if $(TRIAL),--trial $(TRIAL)) $(if $(PLANT),--plant $(PLANT))

lint: $(DEV) ## ruff on all code, and mypy --strict on the source
	$(BIN)/ruff check .
	$(BIN)/ruff format --check -q .
	@mkdir -p $(VENV)/sources # for mypy, which takes what lies in its folder for what is imported
	@ln -sfn $(patsubst %,../../%,pyproject.toml dfslib dfs standalone server.py dfs.py name_node.py data_node.py export_node.py http_client.py) $(VENV)/sources
	cd $(VENV)/sources && ../bin/mypy

bench: $(DEV) ## measure beside what the machine can do
	$(MODULE) bench

dist: $(PACKER_READY) ## make dist/dfs, one executable with all of DFS for Linux on x86-64, and a wheel for other systems
	rm -rf build/lib # a wheel would get what is no more
	$(PACKER)/bin/python -m pip wheel -q --disable-pip-version-check --no-deps --no-build-isolation -w dist .
	$(PACKER)/bin/python dfslib/runtime/checkout.py standalone.build

SHARE = $(DESTDIR)$(PREFIX)/share
MAN = $(SHARE)/man/man1/dfs.1
BASH_COMPLETION = $(SHARE)/bash-completion/completions/dfs
ZSH_COMPLETION = $(SHARE)/zsh/site-functions/_dfs
FISH_COMPLETION = $(SHARE)/fish/vendor_completions.d/dfs.fish

install: $(RUNTIME) ## the helpers for mount(8), umount(8), fstab and systemd, the command dfs, its man page and completion, as root: PREFIX=/usr/local DESTDIR=
	install -d "$(DESTDIR)$(SBINDIR)" "$(DESTDIR)$(PREFIX)/bin"
	set -e; for verb in mount umount; do \
		printf '#!/bin/sh\nPATH=$${PATH:-/usr/sbin:/usr/bin:/sbin:/bin}\nexport PATH\nexec "%s" --%s-helper "$$@"\n' "$(CURDIR)/dfs.py" $$verb > "$(DESTDIR)$(SBINDIR)/$$verb.dfs"; \
		chmod 755 "$(DESTDIR)$(SBINDIR)/$$verb.dfs"; \
		ln -sf $$verb.dfs "$(DESTDIR)$(SBINDIR)/$$verb.fuse.dfs"; \
	done
	printf '#!/bin/sh\nexec "%s" "$$@"\n' "$(CURDIR)/dfs.py" > "$(DESTDIR)$(PREFIX)/bin/dfs"
	chmod 755 "$(DESTDIR)$(PREFIX)/bin/dfs"
	for file in "$(MAN)" "$(BASH_COMPLETION)" "$(ZSH_COMPLETION)" "$(FISH_COMPLETION)"; do install -d "$$(dirname "$$file")"; done
	$(BIN)/python dfs.py help --man > "$(MAN)"
	$(BIN)/python dfs.py completion bash > "$(BASH_COMPLETION)"
	$(BIN)/python dfs.py completion zsh > "$(ZSH_COMPLETION)"
	$(BIN)/python dfs.py completion fish > "$(FISH_COMPLETION)"

uninstall: ## remove what install has made
	rm -f "$(DESTDIR)$(SBINDIR)/mount.dfs" "$(DESTDIR)$(SBINDIR)/mount.fuse.dfs" "$(DESTDIR)$(PREFIX)/bin/dfs"
	rm -f "$(DESTDIR)$(SBINDIR)/umount.dfs" "$(DESTDIR)$(SBINDIR)/umount.fuse.dfs"
	rm -f "$(MAN)" "$(BASH_COMPLETION)" "$(ZSH_COMPLETION)" "$(FISH_COMPLETION)"

lock: ## resolve the lock files anew (needs uv)
	uv pip compile -q --universal --python-version 3.11 --generate-hashes pyproject.toml --extra all --group build -o requirements/runtime.lock
	uv pip compile -q --universal --python-version 3.11 --generate-hashes pyproject.toml --extra all --group build --group dev -o requirements/dev.lock
	uv pip compile -q --universal --python-version 3.11 --generate-hashes --group dist -c requirements/runtime.lock -o requirements/dist.lock

clean: ## remove .venv, build and dist (never ./var)
	rm -rf $(VENV) build dist

$(RUNTIME): requirements/runtime.lock pyproject.toml
	@$(BIN)/python -m pip --version > /dev/null 2>&1 || $(PYTHON) -m venv --clear $(VENV) # one without pip is half made
	$(BIN)/python -m pip install -q --disable-pip-version-check --use-pep517 --require-hashes -r requirements/runtime.lock
	$(BIN)/python -m pip install -q --disable-pip-version-check --no-deps --no-build-isolation -e .
	@touch $@

$(PACKER_READY): requirements/runtime.lock requirements/dist.lock
	$(PYTHON) -m venv --clear $(PACKER)
	$(PACKER)/bin/python -m pip install -q --disable-pip-version-check --use-pep517 --require-hashes -r requirements/runtime.lock
	$(PACKER)/bin/python -m pip install -q --disable-pip-version-check --require-hashes -r requirements/dist.lock
	@touch $@

$(LOWEST)/.installed: pyproject.toml tests/lowest_versions.py
	$(PYTHON) -m venv --clear $(LOWEST)
	$(LOWEST)/bin/python tests/lowest_versions.py > $(LOWEST)/constraints.txt
	$(LOWEST)/bin/python -m pip install -q --disable-pip-version-check --use-pep517 -c $(LOWEST)/constraints.txt -e '.[all]' \
		mfusepy 'pytest<9.2' pytest-xdist hypothesis pandas pyarrow 'dask[dataframe]'
	@touch $@

$(DEV): requirements/dev.lock $(RUNTIME)
	$(BIN)/python -m pip install -q --disable-pip-version-check --require-hashes -r requirements/dev.lock
	@touch $@
