# The targets that `make suite` lists. The Makefile includes this file, and defines the shared variables.
# Each target also needs a line in .ci/schedule.txt.
SEEDS ?= 2000
FROM ?= 0
# The program under test: the one that is given, or else the optimised or the quickly built one.
CYGNET := $(abspath $(or $(CYGNET_BIN),$(TARGET)/release/cygnet))
QUICK_CYGNET := $(abspath $(or $(CYGNET_BIN),$(TARGET)/$(PROFILE:dev=debug)/cygnet))
# With one small test among the targets, cargo gives the libraries the features that tests need. So this reuses what
# `make test` has compiled, which a selection with -p would not.
BUILD := cargo build --locked --workspace --test tls_memory
BUILD_QUICK_CYGNET := $(if $(CYGNET_BIN),,$(BUILD) --profile $(PROFILE) --bin cygnet)
# Runs the scenarios of the lab that TEST_ARGS selects.
SCENARIOS := PROFILE=$(PROFILE) TARGETS="--test lab --test campaigns" scripts/test/run.sh
CAMPAIGNS := CYGNET_BIN=$(CYGNET) $(TARGET)/debug/cygnet-campaigns
# The published times are measured with an optimised lab, but a ready program spares all release builds.
MATRIX_PROFILE := $(if $(CYGNET_BIN),$(PROFILE),release)
# PEERS=trixie: HAProxy, nginx and Caddy of that Debian suite, and the same OpenSSL for Cygnet.
WITH_PEERS := $(if $(PEERS),cluster-tests/bench/peers.sh $(PEERS))
BENCH := CYGNET_BIN=$(CYGNET) $(WITH_PEERS) $(TARGET)/release/cygnet-bench
# The previous release takes part if its program is given, or if `make bench-previous` has built it.
WITH_PREVIOUS = $(addprefix CYGNET_OLD_BIN=,$(abspath $(or $(CYGNET_OLD_BIN),$(shell scripts/test/previous-release.sh --if-built))))

##@ Long tests

# Building its tests also builds the simulator, from the libraries that `make test` has compiled.
sim: ## simulated clusters under random faults
## (SEEDS=2000 FROM=0; SEED=4711 shows one)
	@scripts/deps.sh build
	cargo test --locked --quiet --profile $(PROFILE) --workspace --test sim --no-run
	$(TARGET)/$(PROFILE:dev=debug)/cygnet-sim \
		$(if $(SEED),--seed $(SEED),--seeds $(SEEDS) --from $(FROM)) $(ARGS)

move-faults: ## every pair of faults at every step of a move
## (15 CPU minutes; CYGNET_SAMPLE=10 tries every tenth)
	@scripts/deps.sh build
	cargo test --locked --profile $(PROFILE) --workspace --test moves -- --ignored --nocapture

chaos: $(PROGRAM) campaigns ## overlapping faults and commands against a real cluster
## (ten fresh seeds; SEED=4711, or DURATION=2h)
	$(CAMPAIGNS) chaos --keep $(TARGET)/chaos \
		$(if $(SEED),--seed $(SEED)) $(if $(DURATION),--duration $(DURATION)) $(ARGS)

# Both programs are optimised, because unoptimised ones can leave a chaos schedule short of CPU on two processors.
mixed: $(PROGRAM) ## a pair in which one node runs the previous release, built
## from the history (or CYGNET_OLD_BIN)
	@scripts/deps.sh lab
	@program=$(if $(CYGNET_OLD_BIN),$(abspath $(CYGNET_OLD_BIN)),$$(scripts/test/previous-release.sh)) && \
		CYGNET_BIN=$(CYGNET) CYGNET_OLD_BIN=$$program TEST_ARGS="--run-ignored all previous_release::" $(SCENARIOS)

repeat: ## each test with threads, sockets or the clock, many times,
## idle and beside busy loops
	@scripts/deps.sh test
	@scripts/test/repeat.py $(ARGS)

settings: $(PROGRAM) campaigns ## wrong and harmless settings of a machine: does the status
## match what clients get? (ARGS=--list)
	$(CAMPAIGNS) settings --keep $(TARGET)/settings $(ARGS)

firewalls: ## the guide's commands for ufw and firewalld, in the lab
	@scripts/deps.sh firewalls
	@TEST_ARGS="--run-ignored all firewalls::" $(SCENARIOS)

crashes: export NEXTEST_PROFILE = long
crashes: $(PROGRAM) ## every byte arrives through power failures and reloads
## (over an hour; RUNS=20 CONNECTIONS=1000)
	@scripts/deps.sh lab
	@CYGNET_BIN=$(CYGNET) CYGNET_CONNECTIONS=10000 CYGNET_RELOADS=200 TEST_ARGS="integrity:: reload::" $(SCENARIOS)
	@CYGNET_BIN=$(CYGNET) CYGNET_CONNECTIONS=$(or $(CONNECTIONS),1000) CYGNET_RUNS=$(or $(RUNS),20) TEST_ARGS=crashes:: $(SCENARIOS)
	@CYGNET_BIN=$(CYGNET) TEST_ARGS="--run-ignored only crashes:: moves::many_addresses::" $(SCENARIOS)

spread: ## several nodes that serve one address, with BIRD and FRR
	@scripts/deps.sh spread
	@TEST_ARGS="--run-ignored only spread" $(SCENARIOS)

kernels: ## forwarding, spread, moves and path tests on Debian's
## kernels, emulated (FILTER=name SUITES=trixie)
	@scripts/deps.sh kernels
	@PROFILE=$(PROFILE) scripts/test/kernels.sh $(FILTER)

cloud-check: ## the recipes for Hetzner and AWS, against mocks
	@scripts/deps.sh cloud
	@unshare --map-root-user --net python3 scripts/test/cloud_recipes.py

examples-check: ## all examples with real servers (installs Postfix,
## Patroni, RabbitMQ, FreeRADIUS, rsyslog, xrdp, vsftpd and coturn)
	@scripts/deps.sh examples
	@CYGNET_SWITCHES=20 TEST_ARGS="--run-ignored all deployments::" $(SCENARIOS)

import-check: ## written and generated configurations beside HAProxy,
## nginx and keepalived (COUNT=1000 FROM=0)
	@scripts/deps.sh lab
	@TEST_ARGS="--run-ignored all equivalence::" $(SCENARIOS)
	cd cluster-tests && CYGNET_BIN=$(QUICK_CYGNET) python3 -B -m oracle --count $(or $(COUNT),1000) --seed $(FROM) $(ARGS)

apps-check: ## real applications behind nginx and behind its import
## (needs micromamba)
	@scripts/deps.sh apps
	$(BUILD_QUICK_CYGNET)
	@CYGNET_BIN=$(QUICK_CYGNET) scripts/test/apps.sh

http2-check: ## browsers and other HTTP/2 clients across an apply and
## an upgrade (ARGS=firefox)
	@scripts/deps.sh http2
	$(BUILD_QUICK_CYGNET)
	cd cluster-tests && CYGNET_BIN=$(QUICK_CYGNET) \
		/usr/bin/python3 -B -m web.http2 $(abspath $(TARGET))/http2-check $(ARGS)

http3-check: ## the same for HTTP/3, also across a switchover and with
## loss and delay (ARGS=firefox:lossy)
	@scripts/deps.sh http3
	$(BUILD_QUICK_CYGNET)
	@CYGNET_BIN=$(QUICK_CYGNET) scripts/test/http3.sh $(ARGS)

# With CYGNET_RUNS, the scenarios run one at a time. From 20 on, their limits on time apply.
page-check: ## the status page in Chromium (PICTURES=folder)
	@scripts/deps.sh page
	@scripts/page-lint.sh
	@CYGNET_AXE=$(abspath $(TARGET))/page-tools/node_modules/axe-core/axe.min.js CYGNET_PICTURES=$(abspath $(PICTURES)) \
		CYGNET_RUNS=$(or $(RUNS),1) TEST_ARGS="--run-ignored only page:: -- --skip page::screenshot" $(SCENARIOS)

pen-suite: ## Pen's own tests (PEN_SUITE=/path/to/testsuite.sh)
	@scripts/deps.sh lab
	@PEN_SUITE=$(abspath $(PEN_SUITE)) TEST_ARGS="--run-ignored all pen_suite::" $(SCENARIOS)

test-fast-tls: ## all TLS tests over AWS-LC
	@scripts/deps.sh fast-tls lab
	@PROFILE=$(PROFILE) scripts/test/fast-tls.sh

##@ Static checks

audit: ## licences, sources and advisories (needs cargo-deny)
	cargo deny --workspace check --config .config/deny.toml

dashboard-check: ## the dashboard against Grafana's model of the format
	@scripts/deps.sh dashboard
	python3 -m venv $(TARGET)/venv
	$(TARGET)/venv/bin/pip install --quiet grafana-foundation-sdk
	$(TARGET)/venv/bin/python packaging/grafana/check.py

fuzz-build: ## the fuzz targets compile
	@scripts/deps.sh build
	cargo check --locked --manifest-path cluster-tests/fuzz/Cargo.toml --all-targets

##@ Checks of packages and installation (most need root, and download a Debian)

package-check: man $(AWS_LC_PROGRAM) ## Debian and RPM packages under systemd; one machine grows
## into a pair
	@packaging/checks/deb-check.sh
	@packaging/checks/rpm-check.sh
	@packaging/checks/grow-check.sh

image-check: man ## the image under Docker Compose, and as a pair of static
## pods (needs micromamba, or KUBELET=/path/to/kubelet)
	@packaging/checks/compose-check.sh
	@packaging/checks/pod-check.sh

arm64-check: arm64 ## the arm64 package, and a pair under emulation
	@packaging/checks/arm64-check.sh

ansible-check: man $(AWS_LC_PROGRAM) ## the Ansible role makes a pair of two fresh hosts
	@packaging/checks/ansible-check.sh

cargo-install-check: ## cargo install of the last commit (ARGS=--debug)
	@scripts/deps.sh demo
	@packaging/checks/cargo-install-check.sh $(ARGS)

vagrant-check: $(PROGRAM) ## the Vagrantfile, and its provisioning in a chroot
	@packaging/checks/vagrant-check.sh

##@ Measurements (PEERS=trixie runs bench* and compare beside Debian 13's peers)

bench: bench-build ## CPU and memory of a pair beside other balancers; rewrites
## the manual's figures (12 minutes; ARGS=--help)
	@mkdir -p $(TARGET)/bench
	$(WITH_PREVIOUS) $(BENCH) run --json $(TARGET)/bench/loads.json $(or $(ARGS),--write .)

bench-more: bench-build ## latency, many sites and kernel forwarding; rewrites their
## figures (8 minutes)
	$(BENCH) latency --write .
	$(BENCH) sites --write .
	$(BENCH) forward --write .

bench-quick: bench-build ## wake-ups at rest, and system calls and instructions per
## operation (one of them: ARGS="instructions --help")
	$(BENCH) $(or $(ARGS),run --workloads rest --contenders cygnet)
	$(if $(ARGS),,$(BENCH) calls)
	$(if $(ARGS),,$(BENCH) instructions)

compare: $(PROGRAM) campaigns ## everyday events beside HAProxy and nginx; fails if Cygnet
## is newly worse (ARGS=--list)
	$(if $(PEERS),@scripts/deps.sh peers)
	CYGNET_BIN=$(CYGNET) $(WITH_PEERS) $(TARGET)/debug/cygnet-campaigns compare --keep $(TARGET)/compare \
		--write docs/develop/comparison.md $(ARGS)

matrix: bench-deps ## each fault beside keepalived + HAProxy and ucarp + Pen
## (50 minutes; ARGS=--spread, --settings or "--runs 3");
## without ARGS also the limits on time (15 minutes)
	$(BUILD) --profile $(MATRIX_PROFILE) --bin cygnet --bin cygnet-lab --bin cygnet-campaigns
	CYGNET_BIN=$(CYGNET) $(TARGET)/$(MATRIX_PROFILE:dev=debug)/cygnet-campaigns matrix --write docs/develop/failure-matrix.md $(ARGS)
ifeq ($(ARGS),)
	CYGNET_RUNS=20 PROFILE=$(MATRIX_PROFILE) TARGETS="--test lab --test campaigns" scripts/test/run.sh
	CYGNET_RUNS=20 PROFILE=$(MATRIX_PROFILE) TEST_ARGS="--run-ignored only pressure:: elections_at_twenty a_hundred_thousand_clients" \
		scripts/test/run.sh
endif

##@ Other builds

release-aws-lc: ## the program with AWS-LC, in target/fast-tls/release
	@scripts/deps.sh fast-tls
	cargo build --release --locked -p cygnet --features fast-tls --target-dir $(TARGET)/fast-tls

deb-aws-lc: man $(AWS_LC_PROGRAM) ## Debian packages with AWS-LC
	@scripts/deps.sh deb
	@CYGNET_BIN=$(AWS_LC) scripts/package/deb.sh

rpm-aws-lc: man $(AWS_LC_PROGRAM) ## RPM packages with AWS-LC
	@scripts/deps.sh rpm
	@CYGNET_BIN=$(AWS_LC) scripts/package/rpm.sh

arm64: man ## packages and image for arm64 (root, downloads 500 MB)
	@scripts/package/arm64.sh

man: $(PROGRAM) ## manual pages, completions and schemas, in target/man
	@scripts/deps.sh man
	@scripts/package/man.sh

screenshot: ## docs/page.png, from a pair in the lab (5 minutes)
	@scripts/deps.sh page
	@CYGNET_PICTURES=$(abspath $(TARGET))/screenshot TEST_ARGS="--run-ignored only page::screenshot" $(SCENARIOS)
	pngquant --force --strip --nofs --speed 1 --output docs/page.png $(TARGET)/screenshot/page.png

campaigns: ## the programs that run chaos, compare and settings
	@scripts/deps.sh lab
	$(BUILD) --bin cygnet-lab --bin cygnet-campaigns

bench-build: bench-deps ## the benchmarks, and the program without CYGNET_BIN
	cargo build --release --locked -p cygnet-bench $(if $(CYGNET_BIN),,-p cygnet)

bench-previous: ## the previous release, optimised, as a contender of bench
	@scripts/deps.sh build
	@scripts/test/previous-release.sh

bench-deps: ## install the peers, php-fpm, strace and valgrind
	@scripts/deps.sh bench $(if $(PEERS),peers)
