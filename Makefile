# With Python 3.11 or later. Each target creates .venv and installs what it needs.
#
#   make run              start a three-server cluster (PORT=2181 DIR=.coord)
#   make demo             a web site behind HAProxy that survives failures (PORT=2181 WEB_PORT=8000)
#   make check            lint, types and the quick tests; run it before a commit
#   make test             the quick tests, and each main use on real processes
#   make test-long        the slow tests, which CI adds; TESTS=tests/agent selects some
#   make test-all         every tier of tests, with the whole sweeps; takes hours
#   make lint types       static checks only; make format applies automatic fixes
#   make docs             the documentation site, in build/site
#   make system-deps      install the system packages that the tests need (Debian, as root)
#   make clean            remove .venv, builds and caches; keeps the data in .coord
#
# PYTHON=python3.12 selects the interpreter, VENV=dir the environment's directory.
# The top of the Makefile also lists the targets for long tests, builds and benchmarks.

# Long tests:
#
#   make test-exhaustive  the cases of the sweeps that CI leaves out. Like test and test-long, it
#                         takes TESTS=PATH, WORKERS=2, and SLOWEST=20 to list the slowest tests
#   make test-releases    those of them that concern earlier releases
#   make test-lowest      test with the oldest allowed version of each dependency; use Python 3.11
#   make test-integrations  the tests that use AnyIO, FastAPI, Django, gevent, kazoo, pytest and
#                         others, with the newest version of each; takes TESTS=PATH
#   make test-newest      the tests that depend on the interpreter, on conda-forge's newest Python;
#                         needs micromamba and gcc
#   make test-windows     the client, the fixture and the portable commands with a Windows Python;
#                         needs Wine and micromamba, and takes TESTS=PATH
#   make types-platforms  check the types as they are on macOS and Windows
#   make sim              SCHEDULES=8000 new simulated schedules, line coverage and planted bugs;
#                         up to an hour. LEDGER=FILE records the results
#   make sim SEED=17      replay one schedule; PLAN=FILE replays the plans in a file
#   make campaign         TOTAL=100000 schedules, resumed from .sim/campaign.jsonl or LEDGER=FILE
#   make crash            recover from 5,000 crash images; needs gcc and root (IMAGES= SERVED=)
#   make damage           corrupt one server's files in 1,060 trials (TRIALS= SEED=)
#   make jepsen           twelve 30-second fault runs on real clusters
#   make jepsen-ci        six shorter runs with combined faults
#   make jepsen-campaign  every workload and fault on 3 and 5 servers; takes hours, resumable
#   make http-api         test the HTTP API against its OpenAPI description (EXAMPLES=100)
#   make zk-differential  compare random sequences with a real ZooKeeper (SEQUENCES=2000 SEED=)
#   make stress           every kind of request beside small writes; needs an idle machine.
#                         STRESS=--all takes each to its limit, in about an hour
#   make soak             30 minutes of faults, backups and membership changes; checks for lost
#                         writes and leaks (SOAK='--minutes 5')
#   make apps             Patroni, SolrCloud and Kafka on coord (APPS='solr --solr PATH')
#   make fuzz             fuzz the decoders, five minutes each (FUZZ='sasl --seconds 30')
#   make compose-test     fault tests on the docker-compose.yml cluster
#
# Builds and benchmarks:
#
#   make compile          compile the hot modules into build/compiled; needs gcc and Python's
#                         headers. Run the result with PYTHONPATH=build/compiled
#   make test-compiled    the server's quick tests against an unoptimized compiled build
#   make wheel            a compiled wheel in build/dist; COORD_COMPILED=0 for plain Python
#   make bench            compare both builds with ZooKeeper and etcd and rewrite the performance
#                         page and the README's figures; needs an idle machine for 50 minutes.
#                         BENCH='--quick' or other options only print results
#   make image            the container image coord:local (BASE=python:3.12-slim-bookworm),
#                         compiled unless COORD_COMPILED=0
#   make demo-image       the compose demo's image, with HAProxy
#   make node-client      install the Node.js ZooKeeper client for the tests; needs npm
#   make api-generator    install openapi-generator for the tests; needs Maven
#
# As root, and the last three on Debian:
#
#   make bench-release    compare application loads on the working tree and the newest release;
#                         takes at most ten minutes. BENCH='--help' lists the options
#   make bench-deps       install ZooKeeper, etcd and the load generators' dependencies
#   make windows-deps     install Wine
#   make base-image       build coord-base:bookworm, if no base image can be pulled

USABLE := import sys; sys.exit(sys.version_info < (3, 11))
PYTHON ?= $(shell for p in python3 python3.15 python3.14 python3.13 python3.12 python3.11; do \
	"$$p" -c '$(USABLE)' >/dev/null 2>&1 && { echo "$$p"; exit; }; done; echo python3)
VENV ?= .venv
PORT ?= 2181
WEB_PORT ?= 8000
DIR ?= .coord
WORKERS ?= 2
TESTS ?=
SLOWEST ?=
SEED ?=
PLAN ?=
SCHEDULES ?= 8000
LEDGER ?=
TOTAL ?= 100000
IMAGES ?=
SERVED ?=
TRIALS ?=
SEQUENCES ?= 2000
EXAMPLES ?= 100

BIN := $(VENV)/bin
MADE := $(VENV)/.made-with-$(subst /,_,$(PYTHON))
export PIP_CONSTRAINT := $(CURDIR)/constraints.txt
export PIP_DISABLE_PIP_VERSION_CHECK := 1
# The suites start hundreds of interpreters: each would compile the whole product anew.
unexport PYTHONDONTWRITEBYTECODE
INSTALL := $(BIN)/python -m pip install --quiet
# Without the semicolon, GNU make 3.81 would look for a program called command.
has_tool = $(shell command -v $(1);)
# uv installs the development tools in a fifth of pip's time, but it ignores pip's configuration.
# pip therefore does the work if it has an index of its own, or if uv fails.
install_tools = ! $(BIN)/python -m pip config list | grep -qE '\.(index-url|no-index)=' \
	&& { [ -x $(BIN)/uv ] || $(INSTALL) --only-binary uv uv; } \
	&& $(BIN)/uv pip install --quiet --python $(BIN)/python --constraint constraints.txt \
	  --build-constraint constraints.txt --system-certs $(1) \
	|| { echo "installing with pip" && $(INSTALL) --no-compile $(1); }

.DEFAULT_GOAL := help
.PHONY: help docs run test test-long test-exhaustive test-releases test-lowest newest-venv \
	test-integrations test-newest test-newest-all test-windows test-all check lint types \
	types-platforms format fast-test sim simulator campaign crash \
	damage compile compile-quick test-compiled jepsen jepsen-ci jepsen-campaign http-api zk-differential bench \
	bench-release bench-deps windows-deps node-client api-generator system-deps clean \
	image base-image demo-image compose-test demo wheel fuzz stress soak apps

help:
	@sed -n '1,/^$$/s/^# \{0,1\}//p' Makefile

# --- environments -------------------------------------------------------------------------------

$(MADE):
	@$(PYTHON) -c '$(USABLE)' || { echo "coord needs Python 3.11 or later; \
	name one with PYTHON=…" >&2; exit 1; }
	@$(PYTHON) -m venv --clear $(VENV) || { echo "the venv module is missing; \
	on Debian: apt-get install python3-venv" >&2; exit 1; }
	@touch $@

$(VENV)/.has-agent: $(MADE) pyproject.toml constraints.txt
	@echo "installing coord and its agent into $(VENV)"
	@$(INSTALL) -e '.[server,agent]'
	@touch $@

$(VENV)/.has-fuzzer: $(VENV)/.has-test
	@$(INSTALL) -e '.[fuzz]'
	@touch $@

$(VENV)/.has-compiler: $(MADE) pyproject.toml constraints.txt
	@echo "installing coord and what compiles it into $(VENV)"
	@$(INSTALL) -e '.[server,cli,compile]'
	@touch $@

$(VENV)/.has-docs: $(MADE) pyproject.toml constraints.txt
	@echo "installing what the documentation site needs into $(VENV)"
	@$(call install_tools,-e '.[docs]')
	@touch $@

$(VENV)/.has-test-base: $(MADE) pyproject.toml constraints.txt
	@echo "installing coord and pytest into $(VENV)"
	@$(call install_tools,-e '.[test-base]')
	@touch $@ $(VENV)/.has-agent

$(VENV)/.has-test: $(MADE) pyproject.toml constraints.txt
	@echo "installing coord and all its test tools into $(VENV)"
	@$(call install_tools,-e '.[test]')
	@touch $@ $(addprefix $(VENV)/.has-,agent compiler test-base)

# These build from source; without the Kerberos headers, their tests are skipped. kazoo uses the second.
KERBEROS := $(if $(call has_tool,krb5-config),$(VENV)/.has-kerberos)
$(VENV)/.has-kerberos: $(VENV)/.has-test
	@echo "compiling the Kerberos packages for the tests"
	@export CFLAGS="$$CFLAGS -O0 -g0"; $(call install_tools,gssapi kerberos) && touch $@ \
	  || echo "the Kerberos tests will be skipped" >&2

# Node's ZooKeeper client goes beside the Python packages: nothing of it enters the tree.
NODE_CLIENT := node-zookeeper-client@1.1.3
$(VENV)/.has-$(NODE_CLIENT): $(MADE)
	@npm install --silent --prefix $(VENV) --no-save --no-package-lock $(NODE_CLIENT) \
	  && touch $@ || echo "$(NODE_CLIENT) is not installed: its tests are skipped" >&2

$(VENV)/.has-api-generator: tests/server/http/api/generated_client/pom.xml $(MADE)
	@rm -rf $(VENV)/api-generator
	@mvn -B -q -f $< org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies \
	  -Dmdep.stripVersion -DoutputDirectory=$(abspath $(VENV))/api-generator \
	  && touch $@ || echo "openapi-generator is not installed: its test is skipped" >&2

# --- verbs --------------------------------------------------------------------------------------

run: $(VENV)/.has-agent
	@exec $(BIN)/coord dev --port $(PORT) --dir $(DIR)

demo: $(VENV)/.has-agent
	@PATH="$(abspath $(BIN)):$$PATH" PORT=$(PORT) WEB_PORT=$(WEB_PORT) exec examples/ha-web/run.sh

# tests/README.md explains the tiers.
PYTEST = $(BIN)/python -m pytest -q -n $(WORKERS) --dist loadgroup --no-loadscope-reorder \
	$(if $(SLOWEST),--durations $(SLOWEST))
ALL_TOOLS := $(VENV)/.has-test $(KERBEROS) $(if $(call has_tool,npm),node-client) \
	$(if $(call has_tool,mvn),api-generator)

# Many of these tests wait for sockets or processes, so two cores can serve more workers.
fast-test: WORKERS = 3
test-long test-exhaustive: WORKERS = 4

fast-test: $(VENV)/.has-test-base
	@$(PYTEST) --tiers=quick $(TESTS)

test: $(VENV)/.has-test-base
	@$(PYTEST) --tiers=quick,smoke $(TESTS)

test-long: $(ALL_TOOLS)
	@$(PYTEST) --tiers=slow $(TESTS)

test-exhaustive: $(ALL_TOOLS)
	@$(PYTEST) --tiers=exhaustive $(TESTS)

test-releases:
	@$(MAKE) --no-print-directory test-exhaustive TESTS=tests/system/compat

# CI repeats only a part of the tests on the compiled build and on the newest Python. This target
# repeats those that start no server.
test-all: COMPILED_TIERS = quick,slow,exhaustive
test-all: SEQUENCES = 300
test-all: SEED = 1
test-all: lint types types-platforms docs test test-long test-exhaustive test-compiled test-newest \
	test-newest-all test-windows crash damage jepsen-ci zk-differential

LOWEST := build/lowest
LOWEST_SUITES := $(addprefix tests/,agent app cli/cluster cli/common cli/security health \
	jepsen_lite/test_clients.py protocol server/http store/engine testing tls)

# The second installation adds the test tools and keeps the versions that the first one chose.
test-lowest: $(MADE)
	@$(INSTALL) 'uv>=0.13,<1'
	@$(BIN)/uv venv --quiet --clear --python $(BIN)/python $(LOWEST)
	@$(BIN)/uv pip install --quiet --python $(LOWEST) --resolution lowest-direct \
	  -e '.[agent,jepsen,server,testing]'
	@$(BIN)/uv pip install --quiet --python $(LOWEST) \
	  -e '.[test-base]'
	@$(LOWEST)/bin/python -m pytest -q -n $(WORKERS) --dist loadfile $(LOWEST_SUITES) \
	  --tiers=quick,smoke,slow \
	  --ignore tests/server/http/api/test_openapi.py --ignore tests/server/http/ui/browser

INTEGRATIONS := build/integrations
# The packages that run coord's client or its pytest plugin, and the ZooKeeper clients for Python.
INTEGRATED := aiozk anyio asgiref celery Django eventlet fastapi flask gevent greenlet gunicorn \
	kazoo opentelemetry-api opentelemetry-sdk pytest pytest-asyncio starlette uvicorn uvloop
INTEGRATION_SUITES := tests/testing $(patsubst %,tests/docs/test_%.py,example_types guides move_a_lock) \
	$(patsubst %,tests/client/test_%.py,callbacks dialling orderly_end orderly_end_matrix \
	real_cluster runtimes services shutdown takeover telemetry uwsgi) \
	$(patsubst %,tests/system/zookeeper_clients/test_%.py,aiozk kazoo sasl)

# The second installation ignores the upper bounds in pyproject.toml, as an application's would.
test-integrations: $(MADE)
	@$(INSTALL) 'uv>=0.13,<1'
	@$(BIN)/uv venv --quiet --clear --python $(BIN)/python $(INTEGRATIONS)
	@$(BIN)/uv pip install --quiet --python $(INTEGRATIONS) --constraint constraints.txt -e '.[test]'
	@$(BIN)/uv pip install --python $(INTEGRATIONS) $(INTEGRATED:%=--upgrade-package %) $(INTEGRATED)
	@$(subst $(BIN)/,$(INTEGRATIONS)/bin/,$(PYTEST)) $(or $(TESTS),$(INTEGRATION_SUITES))

NEWEST := build/newest
ON_NEWEST := --no-print-directory PYTHON=$(NEWEST)/python/bin/python VENV=$(NEWEST)/venv

# No version is named, so each release of Python is tested as soon as conda-forge has it.
newest-venv:
	@rm -rf $(NEWEST)
	@micromamba create -q -y -p $(CURDIR)/$(NEWEST)/python --override-channels -c conda-forge python
	@$(NEWEST)/python/bin/python --version
	@$(MAKE) $(ON_NEWEST) $(NEWEST)/venv/.has-test || { echo "the dependencies do not install on \
	$$($(NEWEST)/python/bin/python --version). If a pinned package does not support it, \
	raise its version in constraints.txt" >&2; exit 1; }

# These suites use asyncio, threads, signals, TLS or introspection, which change between versions.
NEWEST_SUITES = $(addprefix tests/,app client node/peers server/test_*.py testing tls) \
	tests/docs/test_readme.py
# The client reads the state of the interpreter's threads and executors when a program ends.
NEWEST_SLOW = $(patsubst %,tests/client/test_%.py,callbacks orderly_end orderly_end_matrix \
	runtimes shutdown sync)
NEWEST_PYTEST = $(subst $(BIN)/,$(NEWEST)/venv/bin/,$(PYTEST))

test-newest: newest-venv
	@$(NEWEST_PYTEST) --tiers=quick,smoke $(NEWEST_SUITES)
	@$(NEWEST_PYTEST) --tiers=slow $(NEWEST_SLOW)

test-newest-all: newest-venv
	@$(NEWEST_PYTEST) --tiers=quick,slow -m 'not integration and not needs'

# A timeout ends the worker without any output there, so the stacks are printed just before it.
test-windows: WORKERS = 3
test-windows: $(VENV)/.has-test
	@[ -x $(BIN)/uv ] || $(INSTALL) --only-binary uv uv
	@$(subst -m pytest,-m tests.system.windows,$(PYTEST)) --tiers=quick,smoke,slow \
	  -o faulthandler_timeout=170 $(or $(TESTS),@tests/portable.txt tests/system/windows)

compile: $(VENV)/.has-compiler
	@$(BIN)/python -m deploy.compile

compile-quick: $(VENV)/.has-test
	@$(BIN)/python -m deploy.compile --quick

COMPILED_SUITES := $(addprefix tests/,app health migrate model node protocol raft server session \
	store system/behaviour testing tls watch)
COMPILED_TIERS = quick

test-compiled: compile-quick
	@PYTHONSAFEPATH=1 PYTHONPATH=$(CURDIR)/build/compiled-quick \
	  $(PYTEST) -o pythonpath='build/compiled-quick .' $(COMPILED_SUITES) \
	  --tiers=$(COMPILED_TIERS) -m 'not integration and not uncompiled'

COORD_COMPILED ?= 1
wheel: $(MADE)
	@rm -rf build/dist
	@[ "$(COORD_COMPILED)" = 0 ] || echo "compiling takes a few minutes; COORD_COMPILED=0 skips it"
	@COORD_COMPILED=$(COORD_COMPILED) $(BIN)/python -m pip wheel --quiet --no-deps --wheel-dir build/dist .
	@ls build/dist/*.whl

# The rules for the code's structure are static checks too, although pytest runs them.
check: lint types
	@$(BIN)/python -m pytest -q tests/test_*architecture.py
	@$(MAKE) --no-print-directory fast-test

# npx downloads Prettier into npm's cache when it is first used.
PRETTIER := npx --yes --prefer-offline prettier@3.10.3 --log-level warn
JAVASCRIPT := 'coord/**/*.js' 'jepsen-lite/**/*.js'

lint: $(VENV)/.has-test
	@$(BIN)/ruff format --check .
	@$(PRETTIER) --check $(JAVASCRIPT)
	@$(BIN)/ruff check .
	@$(BIN)/lint-imports --no-cache

# What Windows refuses to run: see POSIX_COMMANDS in coord/cli/root.py.
POSIX_COMMANDS := ^coord/cli/(agent/(?!services)|dev/|locks/|migrate/|mirror/|pod/|server/(?!config|backup))
# The parts of the server that the test cluster does not use, because they need files or POSIX.
POSIX_SERVER := ^coord/store/(datadir/|engine/(device_reads|direct_io|durability|lmdb_kv)|log/(commit_floor|redo_file))

types: $(VENV)/.has-test
	@$(BIN)/mypy

types-platforms: $(VENV)/.has-test
	@$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin
	@$(BIN)/mypy --platform win32 --cache-dir .mypy_cache/win32 client/coord_client \
	  $(addprefix coord/,bulk cli config health model node protocol raft revert session store \
	  testing tls watch server/connection.py server/newcomers.py) \
	  --exclude '$(POSIX_COMMANDS)' --exclude '$(POSIX_SERVER)'

format: $(VENV)/.has-test
	@$(BIN)/ruff check --fix --quiet . ; $(BIN)/ruff format .
	@$(PRETTIER) --write $(JAVASCRIPT)

node-client: $(VENV)/.has-$(NODE_CLIENT)

api-generator: $(VENV)/.has-api-generator

docs: $(VENV)/.has-docs
	@$(BIN)/python -m sphinx -q -W --keep-going -b html docs build/site && echo build/site/index.html

# Long searches run on a compiled copy, with the same traces; a single run on the sources.
SIMULATED := PYTHONSAFEPATH=1 PYTHONPATH=$(CURDIR)/build/simulated:$(CURDIR) $(BIN)/python
ifneq ($(SEED)$(PLAN),)
sim: $(VENV)/.has-test
	@$(BIN)/python -m tests.system.sim $(if $(PLAN),--plan $(PLAN),--seed $(SEED))
else
sim: simulator
	@$(SIMULATED) -m tests.system.sim.nightly --schedules $(SCHEDULES) --workers $(WORKERS) \
	  $(if $(LEDGER),--ledger $(LEDGER))
endif

campaign: simulator
	@$(SIMULATED) -m tests.system.sim.campaign --total $(TOTAL) --workers $(WORKERS) \
	  --ledger $(or $(LEDGER),.sim/campaign.jsonl)

simulator: $(VENV)/.has-test
	@$(BIN)/python -m deploy.compile --simulator

crash: $(VENV)/.has-test
	@$(BIN)/python -m tests.system.crash $(if $(IMAGES),--images $(IMAGES)) \
	  $(if $(SERVED),--serve $(SERVED))
	@$(BIN)/python -m tests.system.crash --controls

damage: $(VENV)/.has-test
	@$(BIN)/python -m tests.system.corruption --workers $(WORKERS) $(if $(TRIALS),--trials $(TRIALS)) \
	  $(if $(SEED),--seed $(SEED))

jepsen: $(VENV)/.has-test
	@rm -f jepsen-runs/small.jsonl
	@$(BIN)/python -m jepsen_lite matrix --small --time 30 --ok 1000 --again 1 \
	  --ledger jepsen-runs/small.jsonl

http-api: $(VENV)/.has-test
	COORD_HTTP_API_EXAMPLES=$(EXAMPLES) $(BIN)/python -m pytest -q tests/server/http/api/test_openapi.py

# Each run lasts until enough operations have succeeded. An UNKNOWN verdict is a failure.
jepsen-ci: $(VENV)/.has-test
	@rm -f jepsen-runs/ci.jsonl
	@$(BIN)/python -m jepsen_lite matrix --ci --time 15 --ok 1000 --rate 200 --again 2 \
	  --lasts 2.5 --rests 2.5 --ledger jepsen-runs/ci.jsonl

jepsen-campaign: $(VENV)/.has-test
	@$(BIN)/python -m jepsen_lite matrix --campaign --nodes 3,5 --time 60 --ok 500 --again 1 \
	  --rate 300 --parallel $(WORKERS) \
	  --ledger jepsen-runs/campaign.jsonl

stress: $(VENV)/.has-test
	@$(BIN)/python -m tests.system.stress $(STRESS)

soak: $(VENV)/.has-test
	@$(BIN)/python -m tests.system.soak $(SOAK)

apps: $(VENV)/.has-test
	@$(BIN)/python -m tests.system.apps $(APPS)

fuzz: $(VENV)/.has-fuzzer
	@$(BIN)/python -m tests.system.fuzz $(FUZZ)

zk-differential: $(VENV)/.has-test
	@$(BIN)/python -m tests.system.differential --sequences $(SEQUENCES) $(if $(SEED),--seed $(SEED))

bench: $(VENV)/.has-test compile
	@$(BIN)/python -m bench.run $(or $(BENCH),--docs)

bench-release: $(VENV)/.has-test
	@$(BIN)/python -m bench.release $(BENCH)

BASE ?= python:3.12-slim-bookworm
IMAGE ?= coord:local
image: $(MADE)
	@deploy/wheels.sh $(BASE) $(BIN)/python
	@docker build --quiet --target server --build-arg BASE=$(BASE) --build-arg WHEELS=build/wheels \
	  --build-arg COORD_COMPILED=$(COORD_COMPILED) --build-arg COORD_KERBEROS --tag $(IMAGE) .

base-image:
	@deploy/base-image.sh

demo-image: image
	@docker build --quiet --target demo --build-arg BASE=$(BASE) --build-arg WHEELS=build/wheels \
	  --build-arg COORD_COMPILED=$(COORD_COMPILED) --build-arg COORD_KERBEROS --tag coord-demo:local .

compose-test: $(VENV)/.has-test image
	@COORD_BASE=$(BASE) $(BIN)/python -m tests.compose

bench-deps:
	apt-get update -qq && apt-get install -qq -y --no-install-recommends gcc libc6-dev python3-dev \
	  zookeeper default-jre-headless etcd-server golang-go golang-etcd-server-dev iproute2

windows-deps:
	apt-get update -qq && apt-get install -qq -y --no-install-recommends wine wine64

# Installs only what is missing, so that a machine which has everything needs no network.
SYSTEM_TOOLS := gcc:gcc strace:strace curl:curl jq:jq java:default-jre-headless javac:default-jdk-headless \
	go:golang-go node:nodejs npm:npm chromium-headless-shell:chromium-headless-shell promtool:prometheus \
	systemd-analyze:systemd haproxy:haproxy nginx:nginx-light keepalived:keepalived \
	dig:bind9-dnsutils ip:iproute2 openssl:openssl kinit:krb5-user krb5-config:libkrb5-dev \
	uwsgi_python3:uwsgi-plugin-python3 pgrep:procps iptables:iptables mvn:maven
SYSTEM_FILES := /usr/lib/ocf/resource.d/heartbeat/Dummy:resource-agents \
	/usr/sbin/krb5kdc:krb5-kdc /usr/sbin/kadmin.local:krb5-admin-server \
	/usr/share/java/zookeeper.jar:libzookeeper-java \
	/usr/share/java/curator-recipes.jar:libcurator-recipes-java \
	/usr/include/zookeeper/zookeeper.h:libzookeeper-mt-dev \
	/usr/share/gocode/src/github.com/samuel/go-zookeeper:golang-github-samuel-go-zookeeper-dev
HAS_HEADERS := 'import os, sysconfig as s; os.stat(s.get_path("include") + "/Python.h")'
system-deps:
	@missing=; for pair in $(SYSTEM_TOOLS); do \
	  command -v "$${pair%%:*}" >/dev/null || missing="$$missing $${pair##*:}"; done; \
	for pair in $(SYSTEM_FILES); do \
	  [ -e "$${pair%%:*}" ] || missing="$$missing $${pair##*:}"; done; \
	$(PYTHON) -c $(HAS_HEADERS) 2>/dev/null || missing="$$missing python3-dev"; \
	$(PYTHON) -c 'import ensurepip, venv' 2>/dev/null || missing="$$missing python3-venv"; \
	[ -f /usr/include/stdio.h ] || missing="$$missing libc6-dev"; \
	[ -z "$$missing" ] && { echo "system-deps: all there"; exit 0; }; \
	apt-get update -qq && DEBIAN_FRONTEND=noninteractive \
	  apt-get install -qq -y --no-install-recommends $$missing

clean:
	rm -rf $(VENV) .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis .sim bench/bin build
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
