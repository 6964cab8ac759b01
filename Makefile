# Every target makes what it needs first: see .ci/bootstrap.sh.
# PYTHON=python3.15 VENV=.venv315 choose another interpreter; ARGS goes to pytest.
# SQLALCHEMY='<2.1' VENV=.venv20 choose another SQLAlchemy.
# SMALL=1 gives all members a cache of 1 MiB, and sends transactions from 64 kB on in parts.
PYTHON ?=
VENV ?= .venv
SQLALCHEMY ?=
export PYTHON VENV SQLALCHEMY
ifdef SMALL
export DQLITE_CACHE_SIZE := 1048576
export DQLITE_PART_PAGES := 4
endif
# Where it is set, each interpreter that a test starts would compile the sources again.
export PYTHONDONTWRITEBYTECODE :=
run := $(VENV)/bin/python
# Tests run in a random order; TEST_SEED=1 repeats the order of an earlier run.
# More tests at a time than two cores run, since many wait, above all the slow ones. A worker that
# has run its share takes tests from others.
workers = 3
test-slow test-all: workers = 4
spread = --numprocesses $(or $(WORKERS),$(workers)) --dist worksteal --durations 20 $(if $(TEST_SEED),--randomly-seed $(TEST_SEED))
# The marks of the second level; that of the third is `release`. pyproject.toml describes them.
second := slow or root or programs
# QUICK=1 leaves that level out of a target that runs tests once more.
left_out := $(if $(QUICK),$(second) or )release
# Not empty if ARGS names files or folders of tests.
named := $(filter tests,$(ARGS))$(findstring tests/,$(ARGS))
# $(call files_with,MARK|MARK): the files that use a mark. pytest then need not import the others,
# which takes long, and fails on Windows.
files_with = $(sort $(shell grep -rlwE --include='test_*.py' 'pytest\.mark\.($(1))' tests))
# For the same reason, `make test` ignores the files whose `pytestmark` names another level.
other_levels = $(addprefix --ignore=,$(shell grep -rlwE --include='test_*.py' \
	'^pytestmark = .*mark\.(slow|root|programs|release)' tests))
# With --local, the matrix makes no network namespaces.
network := $(if $(findstring --local,$(ARGS)),,ready-network)

.DEFAULT_GOAL := help
.PHONY: $(shell sed -n 's/^\([a-z-]*\):.*/\1/p' Makefile)

# $(call targets,CONDITION) lists the targets, and ends at the first heading for which awk's CONDITION holds.
targets = awk -F ':.*\#\# ' '/^\#\#@ / { if ($(1)) exit; print gap substr($$0, 5); gap = "\n" } \
	/^[a-z-]+:.*\#\# / { printf "  %-18s %s\n", $$1, $$2 }' Makefile

help:
	@$(call targets,gap)
	@printf '\n`make help-all` also lists the targets for releases, trials and benchmarks.\n'

help-all:
	@$(call targets,0)

##@ Everyday work

demo: ready-demo ## start a cluster and kill its leader (KEEP=1: keep it running)
	@$(run) -m dqlite_node demo $(if $(KEEP),--keep)

test: ready-test-core $(if $(named),ready-network) ## run the quick tests, on real clusters (ARGS=PATH: the tests there, slow ones too)
	@$(run) -m pytest -m "not ($(if $(named),programs,$(second) or release))" $(if $(named),,$(other_levels)) $(or $(ARGS),$(spread))

test-all: ready-test ready-network $(if $(named),,ready-disks ready-valgrind ready-postgres) ## run the tests of test, test-slow, test-release and upgrade (some need root)
	@$(run) -m pytest $(or $(ARGS),$(spread))
	@$(if $(ARGS),,$(MAKE) --no-print-directory upgrade)

lint: ready-dev ## check rules and format with ruff, and the C with the compiler's warnings
	@$(run) -m ruff check .
	@$(run) -m ruff format --check .
	@$(run) .ci/blocking.py --check
	@sh .ci/lint_c.sh

blocking: ready-dev ## generate the blocking modules from dqlite_dbapi/aio
	@$(run) .ci/blocking.py

types: ready-dev ## check types with mypy (strict)
	@$(run) -m mypy

check: lint types test ## run lint, types and test

docs: ready-site ## build the documentation in build/site; a warning is an error
	@NO_MKDOCS_2_WARNING=1 $(run) -m mkdocs build --strict --config-file docs/site/mkdocs.yml
	@echo "open $(CURDIR)/build/site/index.html"

doctest: ready-test ## run the code in README.md and docs/
	@$(run) -m pytest tests/docs

clean: ## remove what the other targets made
	rm -rf .engines .pythons .venv* build dist *.egg-info .mypy_cache .pytest_cache .ruff_cache .hypothesis
	find dqlite_dbapi native -name "*.so" -delete

##@ Releases

release-check: ready-environment ## run all that a release needs, or what has not passed yet (two hours; ARGS=--list, ARGS=--full)
	@$(run) .ci/release_check.py $(ARGS)

api: ready-test-core ## compare the public API with the last release (BASE=REF: with that commit)
	@$(run) -m tests.releases.api $(BASE)

wheel: ready-environment ## build wheels for x86-64 and arm64 in dist/, and test them, arm64 in an emulator (ARGS=all: more Pythons)
	@sh .ci/wheel.sh $(ARGS)

installs: ready-environment ## the last commit, installed in each way there is, each time with a demo
	@$(run) .ci/installs.py

audit: ready-dev ## known vulnerabilities in what is installed here (asks the network)
	@$(run) -m pip freeze --exclude-editable | $(run) -m pip_audit --strict --disable-pip --no-deps -r /dev/stdin

lock: ready-environment ## update .ci/lock.txt after a change in pyproject.toml (ARGS=--upgrade: to the newest versions)
	@sh .ci/lock.sh $(ARGS)

pin: ready-environment ## pin another version of a library (ARGS=sqlite: Debian's newest; ARGS="sqlite 3.54.0")
	@$(run) .ci/pin.py $(ARGS)

##@ Parts of test-all, earlier releases, and other environments

test-slow: ready-test ready-network ready-postgres ## the tests that CI adds to `make test`: marks slow, root and programs
	@$(run) -m pytest -m "($(second)) and not release" $(or $(ARGS),$(spread))

test-release: ready-test ready-network ready-disks ready-valgrind ## the tests that CI leaves out: mark release; one at a time, since some measure time
	@$(run) -m pytest -m release $(ARGS)

hazards: ready-test-core ready-network ready-valgrind ## the tests of the C code in members
	@$(run) -m pytest $(if $(named),,tests/member) -m hazards $(or $(ARGS),$(spread))

programs: ready-test ready-network ready-postgres ## the tests of installs, services, whole programs and large libraries
	@$(run) -m pytest $(or $(ARGS),-m programs $(spread))

upgrade: ready-test-core ## replace members one by one: those of a release, with a secret, and open ones of another program
	@$(run) -m pytest $(call files_with,upgrade) -m upgrade -s $(ARGS)

compatibility: ready-test-core ## build the last release from git: its API, its data, and a rolling upgrade
	@$(run) -m pytest tests/releases -m "not release" $(ARGS)

compatibility-all: ready-test ## the same for the release of each file format
	@$(run) -m pytest tests/releases $(ARGS)

newest: ready-test-core ## the main tests on the newest Python, with the locked libraries; a warning is an error (QUICK=1: without slow ones)
	@sh .ci/versions.sh newest
	@PYTHONWARNINGS=error .venv-newest/bin/python -m pytest $(or $(ARGS),$(call files_with,versions) -m 'versions and not ($(left_out))' $(spread))

oldest: ready-test-core ## the main tests on the oldest Python, with each dependency at its lower bound
	@sh .ci/versions.sh oldest
	@.venv-oldest/bin/python -m pytest $(or $(ARGS),$(call files_with,versions|oldest) -m '(versions or oldest) and not release' $(spread))

unlocked: ready-test-core ready-network ## the dialects' tests on the newest Python, with the newest allowed libraries instead of the locked ones
	@sh .ci/versions.sh unlocked
	@.venv-unlocked/bin/python -m pytest $(or $(ARGS),tests/sqlalchemy -m 'not release' $(spread))

windows: ready-test-core ready-wine ## the main tests of clients with a Python for Windows, under Wine, against members on Linux
	@sh .ci/windows.sh $(or $(ARGS),$(call files_with,windows) -m 'windows and not linux')

test-client: ## tests of the client that need no member, for macOS and Windows
	@sh .ci/client.sh $(ARGS)

browser: docs ready-browser ## the status page and the documentation in a headless Chromium, which is installed if need be
	@$(run) -m pytest tests/browser $(ARGS)

containers: ready-test-core ## the manual's Docker commands, and deploys under writers, on a private Docker engine (OWN_DOCKER=1: on yours)
	@$(if $(filter 1,$(OWN_DOCKER)),$(run),bash .ci/docker.sh build/containers python) -m pytest \
		--confcutdir tests/containers -o pythonpath='. native' $(if $(named),,tests/containers) $(ARGS)

kubernetes: ready-test-core ## the manual's Kubernetes commands under a writer, on a private cluster of one node (12 minutes)
	@bash .ci/kubernetes.sh build/containers python -m pytest --exitfirst \
		--confcutdir tests/kubernetes -o pythonpath='. native' $(if $(named),,tests/kubernetes) $(ARGS)

##@ Short trials, which CI runs

slice: ready-test-core $(network) ## short version of `make matrix`: nearly each fault once, each workload several times
	@$(run) -m tests.faults.matrix --slice --lanes 3 $(ARGS)

faults-short: ready-test-core ready-network ## a few rounds of the tests in tests/faults that have the mark slow
	@ROUNDS=3 SEED=1 DQLITE_STALE_FAULTS=14 $(run) -m pytest $(if $(named),,tests/faults) -m "not release" -p no:randomly $(ARGS)

suites-short: ready-test-core ## the suites that SQLAlchemy and Alembic have for dialects
	@$(run) tests/suites/run.py suite alembic-suite

sanitize-short: ready-test-core ## the tests with the mark sanitizer, under those for addresses and undefined behaviour (QUICK=1: without slow ones)
	@SANITIZER=address sh .ci/sanitize.sh $(call files_with,sanitizer) -m 'sanitizer and not ($(left_out))' $(ARGS)

##@ Long trials

faults: ready-test-core ready-outages ready-network ## long trials on clusters that lose and freeze members
	@$(run) -m pytest $(if $(findstring tests/,$(ARGS)),,tests/faults) -s -p no:randomly $(ARGS)

stale-reads: ready-test-core ready-network ## FAULTS=200 freezes, partitions, transfers and changes of membership under readers, with three voters and with five
	@DQLITE_STALE_FAULTS=$(or $(FAULTS),200) $(run) -m pytest tests/faults/test_stale_reads.py -s $(ARGS)

endless-lease: ready-test-core ready-network ## the same test, and the checkers of the matrix, must fail a build whose lease never ends
	@DQLITE_STALE_FAULTS=14 sh .ci/faulty_build.sh DQLITE_ENDLESS_LEASE \
		'with 3 voters, .* stale answers|with 5 voters, .* stale answers|workloads with anomalies: .' \
		tests/faults/test_stale_reads.py tests/checkers/test_broken_clients.py -k 'no_answer_is_stale or reads_pass_the_check'

matrix: ready-test-core $(network) ## each workload under each fault, judged (ARGS="--seconds 10 --lanes 2")
	@$(run) -m tests.faults.matrix $(ARGS)

shapes: ready-test-core $(network) ## KILLS=100 under writers in each shape: standby, five, founding, resizing
	@$(run) -m tests.faults.matrix --kills $(or $(KILLS),100) --lanes 2 $(ARGS)

serial-order: ready-test-core $(network) ## COMMITS=50000 of concurrent transactions under all faults, repeated in order on SQLite
	@$(run) -m tests.faults.matrix --shape three --workload serial --commits $(or $(COMMITS),50000) --seconds 10 --lanes 2 $(ARGS)

uncompared: ready-test-core ## the same checker must fail a build whose replays compare no answers
	@sh .ci/faulty_build.sh DQLITE_UNCOMPARED_REPLAYS 'anomalies: .*, and on SQLite' --workload serial --fault 'kill leader'

no-retries: ready-test-core $(network) ## COMMITS=50000 of programs that never retry, under all faults
	@$(run) -m tests.faults.matrix --shape three --workload 'no retries' --commits $(or $(COMMITS),50000) --seconds 10 --lanes 2 $(ARGS)

forgetful: ready-test-core ## the same checker must fail a build that takes a forgotten receipt for "not applied"
	@sh .ci/faulty_build.sh DQLITE_FORGOTTEN_IS_NOT_APPLIED '^  duplicated: ' --workload 'no retries' --fault 'receipts overflow'

waiters: ready-test-core $(network) ## programs that wait for changes, under all faults
	@$(run) -m tests.faults.matrix --shape three --workload waiters --seconds 20 --lanes 2 $(ARGS)

unwoken: ready-test-core ## the same checker must fail a build that wakes no waiter after a new term
	@sh .ci/faulty_build.sh DQLITE_NEW_TERM_WAKES_NOBODY 'anomalies: .*a waiter has missed' --workload waiters --fault 'kill leader' --seconds 20

life: ready-test-core ready-network ## restores throughout clusters' lives under faults (ARGS=--quick: a few minutes)
	@$(run) -m tests.faults.life $(ARGS)

damage: ready-test-core ready-network ## 20 flipped bits and 5 cuts in each kind of file of a directory and an archive
	@$(run) -m tests.faults.damage $(ARGS)

outages: ready-test-core ready-outages ## kills between any two file operations, and power cuts (ARGS=--quick: a minute)
	@$(run) -m tests.faults.outages $(ARGS)

beyond-memory: ready-test-core ## 6 GB on members with 512 MB of memory each (ARGS="--size 600": a few minutes)
	@$(run) -m tests.faults.beyond_memory $(ARGS)

hosting: ready-servers ## shared members under 23 ways to run a service, SCRIPTS=200 scripts, and gunicorn on three machines
	@ALL_WAYS=1 SCRIPTS=$(or $(SCRIPTS),200) $(run) -m pytest -v $(if $(named),,$(call files_with,hosting) -m hosting) $(ARGS)

suites: ready-test ## test suites that others wrote, on a live member and beside SQLite (an hour)
	@$(run) tests/suites/run.py $(ARGS)

sanitize: ready-test ## the C parts under the sanitizers for addresses, undefined behaviour and threads
	@sh .ci/sanitize.sh $(ARGS)

fuzz: ready-fuzz ## decoders, gate, login, options, classifier, members and large SQL, MINUTES=10 each (ARGS=rows: one of them)
	@$(run) -m tests.fuzz.run --minutes $(or $(MINUTES),10) $(ARGS)

soak: ready-test-core ## MINUTES=30 of churn: memory, descriptors, threads and latency must stay flat
	@$(run) -m tests.soak.run --minutes $(or $(MINUTES),30) $(ARGS)

bench: ready-test ready-disks ## floor, peers and the driver, measured in turns (ARGS=--quick: a minute)
	@$(run) benchmarks/run.py $(ARGS)

regressions: ready-test ready-disks ## the benchmark's key cases beside the last release; fails if a row has lost more than 15 % (ARGS=--all: every case)
	@$(run) benchmarks/run.py --compare $(ARGS)

figures: ready-test ready-disks ## the figures of bench, written into the tables and pictures of performance.md and benchmarks/README.md
	@$(run) benchmarks/run.py --page docs/reference/performance.md --page benchmarks/README.md --plots docs/reference/img $(ARGS)

# .ci/bootstrap.sh says what each of these installs.
ready := $(addprefix ready-,environment demo test-core test dev fuzz servers site browser outages network disks valgrind wine postgres)
.PHONY: $(ready)
$(ready): ready-%:
	@sh .ci/bootstrap.sh $*

ready-site: ready-test-core
