# The targets that `make suite` lists. The Makefile includes this file, and defines the shared variables.
# Each target also needs a line in .ci/schedule.txt.
SEEDS ?= 2000
FROM ?= 0
CYGNET := $(or $(CYGNET_BIN),$(abspath $(TARGET))/release/cygnet)
# With a ready CYGNET_BIN, chaos and settings need no release build at all.
CAMPAIGNS_BUILD := $(if $(CYGNET_BIN),campaigns,release-lab)
CAMPAIGNS := $(TARGET)/$(if $(CYGNET_BIN),debug,release)/cygnet-campaigns
# PEERS=trixie: HAProxy, nginx and Caddy of that Debian suite, and the same OpenSSL for Cygnet.
WITH_PEERS := $(if $(PEERS),cluster-tests/bench/peers.sh $(PEERS))
BENCH := CYGNET_BIN=$(CYGNET) $(WITH_PEERS) $(TARGET)/release/cygnet-bench
# The previous release takes part if its program is given, or if `make bench-previous` has built it.
WITH_PREVIOUS = $(addprefix CYGNET_OLD_BIN=,$(abspath $(or $(CYGNET_OLD_BIN),$(shell scripts/test/previous-release.sh --release --if-built))))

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

chaos: $(CAMPAIGNS_BUILD) ## overlapping faults and commands against a real cluster
## (ten fresh seeds; SEED=4711, or DURATION=2h)
	CYGNET_BIN=$(CYGNET) $(CAMPAIGNS) chaos --keep $(TARGET)/chaos \
		$(if $(SEED),--seed $(SEED)) $(if $(DURATION),--duration $(DURATION)) $(ARGS)

mixed: ## a pair in which one node runs the previous release, built
## from the history (or CYGNET_OLD_BIN)
	@scripts/deps.sh lab
	@program=$(if $(CYGNET_OLD_BIN),$(abspath $(CYGNET_OLD_BIN)),$$(scripts/test/previous-release.sh)) && \
		CYGNET_OLD_BIN=$$program PROFILE=$(PROFILE) TEST_ARGS="--run-ignored all previous_release::" scripts/test/run.sh

repeat: ## each test with threads, sockets or the clock, many times,
## idle and beside busy loops
	@scripts/deps.sh test
	@scripts/test/repeat.py $(ARGS)

settings: $(CAMPAIGNS_BUILD) ## wrong and harmless settings of a machine: does the status
## match what clients get? (ARGS=--list)
	CYGNET_BIN=$(CYGNET) $(CAMPAIGNS) settings --keep $(TARGET)/settings $(ARGS)

firewalls: ## the guide's commands for ufw and firewalld, in the lab
	@scripts/deps.sh firewalls
	@PROFILE=$(PROFILE) TEST_ARGS="--run-ignored all firewalls::" scripts/test/run.sh

crashes: release-lab ## busy and idle connections survive power failures
## (35 minutes; RUNS=20 CONNECTIONS=1000)
	CYGNET_BIN=$(abspath $(TARGET))/release/cygnet CYGNET_RUNS=$(or $(RUNS),20) CYGNET_CONNECTIONS=$(or $(CONNECTIONS),1000) \
		cargo nextest run --release --locked -p cygnet-cluster-tests --test lab --test-threads 1 -E 'test(/^crashes::/)'
	CYGNET_BIN=$(abspath $(TARGET))/release/cygnet \
		cargo nextest run --release --locked -p cygnet-cluster-tests --test lab --test-threads 2 --run-ignored only -E 'test(/^crashes::/)'

integrity: release-lab ## 10,000 connections byte by byte; 200 reloads under load
	CYGNET_BIN=$(abspath $(TARGET))/release/cygnet CYGNET_CONNECTIONS=10000 CYGNET_RELOADS=200 \
		cargo nextest run --release --locked -p cygnet-cluster-tests --test lab \
		-E 'test(/^(integrity|reload|attack|half_open)::/)'

spread: ## several nodes that serve one address, with BIRD and FRR
	@scripts/deps.sh spread
	@PROFILE=$(PROFILE) TEST_ARGS="--run-ignored all spread" scripts/test/run.sh

packets: ## ten million random packets for each advertisement parser
	@scripts/deps.sh build
	CYGNET_PACKETS=10000000 cargo test -p cygnet-netlink --test suite many_packets -- --nocapture

kernels: ## forwarding and spread on Debian's kernels, emulated
## (FILTER=name SUITES=trixie)
	@scripts/deps.sh kernels
	@PROFILE=$(PROFILE) scripts/test/kernels.sh $(FILTER)

cloud-check: ## the recipes for Hetzner and AWS, against mocks
	@scripts/deps.sh cloud
	@unshare --map-root-user --net python3 scripts/test/cloud_recipes.py

examples-check: ## all examples with real servers (installs Postfix,
## Patroni, RabbitMQ, FreeRADIUS, rsyslog, xrdp, vsftpd and coturn)
	@scripts/deps.sh examples
	@PROFILE=$(PROFILE) CYGNET_SWITCHES=20 TEST_ARGS="--run-ignored all deployments::" scripts/test/run.sh

import-check: ## imported configurations beside HAProxy and nginx
	@scripts/deps.sh lab
	@PROFILE=$(PROFILE) TEST_ARGS="--run-ignored all equivalence::" scripts/test/run.sh

import-oracle: ## generated configurations beside HAProxy, nginx and
## keepalived (COUNT=1000 FROM=0)
	@scripts/deps.sh lab
	cargo build --locked -p cygnet
	cd cluster-tests && python3 -B -m oracle --count $(or $(COUNT),1000) --seed $(FROM) $(ARGS)

apps-check: ## real applications behind nginx and behind its import
## (needs micromamba)
	@scripts/deps.sh apps
	$(if $(CYGNET_BIN),,cargo build --locked -p cygnet)
	@scripts/test/apps.sh

http2-check: ## browsers and other HTTP/2 clients across an apply and
## an upgrade (ARGS=firefox)
	@scripts/deps.sh http2
	$(if $(CYGNET_BIN),,cargo build --locked -p cygnet)
	cd cluster-tests && CYGNET_BIN=$(abspath $(or $(CYGNET_BIN),$(TARGET)/debug/cygnet)) \
		/usr/bin/python3 -B -m web.http2 $(abspath $(TARGET))/http2-check $(ARGS)

http3-check: ## the same for HTTP/3, also across a switchover and with
## loss and delay (ARGS=firefox:lossy)
	@scripts/deps.sh http3
	$(if $(CYGNET_BIN),,cargo build --locked -p cygnet)
	@scripts/test/http3.sh $(ARGS)

page-check: page-lint ## the status page in Chromium (PICTURES=folder)
	@scripts/deps.sh page
	cargo build --locked -p cygnet
	CYGNET_AXE=$(abspath $(TARGET))/page-tools/node_modules/axe-core/axe.min.js CYGNET_PICTURES=$(abspath $(PICTURES)) \
		cargo nextest run --locked -p cygnet-cluster-tests --test lab --run-ignored all --test-threads 1 \
		-E 'test(/^page::/) - test(/^page::screenshot/)'

pen-suite: ## Pen's own tests (PEN_SUITE=/path/to/testsuite.sh)
	@scripts/deps.sh lab
	@PEN_SUITE=$(abspath $(PEN_SUITE)) PROFILE=$(PROFILE) TEST_ARGS="--run-ignored all pen_suite::" scripts/test/run.sh

test-fast-tls: ## all TLS tests over AWS-LC
	@scripts/deps.sh fast-tls lab
	@PROFILE=$(PROFILE) scripts/test/fast-tls.sh

##@ Static checks

page-lint: ## types, lints and format of the status page (ARGS=--write)
	@scripts/deps.sh check
	@scripts/page-lint.sh $(ARGS)

audit: ## licences, sources and advisories (needs cargo-deny)
	cargo deny --workspace check --config .config/deny.toml

dashboard-check: ## the dashboard against Grafana's model of the format
	@scripts/deps.sh dashboard
	python3 -m venv $(TARGET)/venv
	$(TARGET)/venv/bin/pip install --quiet grafana-foundation-sdk
	$(TARGET)/venv/bin/python packaging/grafana/check.py

fuzz-build: ## the fuzz targets compile
	@scripts/deps.sh build
	cargo check --manifest-path cluster-tests/fuzz/Cargo.toml --all-targets

##@ Checks of packages and installation (most need root, and download a Debian)

deb-check: man $(AWS_LC_PROGRAM) ## the Debian packages under systemd, in Debian 12 and 13
	@packaging/checks/deb-check.sh

rpm-check: man $(AWS_LC_PROGRAM) ## the RPM packages with dnf under systemd
	@packaging/checks/rpm-check.sh

grow-check: man ## one machine grows into a pair without a failed request
	@packaging/checks/grow-check.sh

compose-check: man ## the image under Docker Compose
	@packaging/checks/compose-check.sh

image-check: man ## a pair of static pods (KUBELET=/path/to/kubelet)
	@packaging/checks/image-check.sh

arm64-check: arm64 ## the arm64 package, and a pair under emulation
	@packaging/checks/arm64-check.sh

ansible-check: man $(AWS_LC_PROGRAM) ## the Ansible role makes a pair of two fresh hosts
	@packaging/checks/ansible-check.sh

cargo-install-check: ## cargo install of the last commit (ARGS=--debug)
	@scripts/deps.sh demo
	@packaging/checks/cargo-install-check.sh $(ARGS)

vagrant-check: release ## the Vagrantfile, and its provisioning in a chroot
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
## operation (ARGS: only the calls, with these options)
	$(if $(ARGS),,$(BENCH) run --workloads rest --contenders cygnet)
	$(BENCH) calls $(ARGS)
	$(if $(ARGS),,$(BENCH) instructions)

bench-instructions: bench-build ## instructions per request beside HAProxy
## (CYGNET_BIN; ARGS="--profiles FOLDER")
	$(BENCH) instructions $(ARGS)

compare: $(PROGRAM) campaigns ## everyday events beside HAProxy and nginx; fails if Cygnet
## is newly worse (ARGS=--list)
	$(if $(PEERS),@scripts/deps.sh peers)
	CYGNET_BIN=$(CYGNET) $(WITH_PEERS) $(TARGET)/debug/cygnet-campaigns compare --keep $(TARGET)/compare \
		--write docs/develop/comparison.md $(ARGS)

matrix: bench-deps release-lab ## each fault beside keepalived + HAProxy and ucarp + Pen
## (50 minutes; ARGS=--spread, --settings or "--runs 3");
## without ARGS also the limits on time (15 minutes)
	CYGNET_BIN=$(abspath $(TARGET))/release/cygnet $(TARGET)/release/cygnet-campaigns matrix --write docs/develop/failure-matrix.md $(ARGS)
ifeq ($(ARGS),)
	CYGNET_RUNS=20 PROFILE=release TARGETS="--test lab --test campaigns" scripts/test/run.sh
	CYGNET_RUNS=20 PROFILE=release TEST_ARGS="--run-ignored only pressure:: elections_at_twenty a_hundred_thousand_clients" \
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
	cargo build --locked -p cygnet
	CYGNET_PICTURES=$(abspath $(TARGET))/screenshot \
		cargo nextest run --locked -p cygnet-cluster-tests --test lab --run-ignored all -E 'test(/^page::screenshot/)'
	pngquant --force --strip --nofs --speed 1 --output docs/page.png $(TARGET)/screenshot/page.png

campaigns: ## the programs that run chaos, matrix, compare and settings
	@scripts/deps.sh lab
	cargo build --locked --workspace --bin cygnet-lab --bin cygnet-campaigns

release-lab: ## the program, lab and campaigns, optimised
	@scripts/deps.sh lab
	cargo build --release --locked -p cygnet -p cygnet-cluster-tests -p cygnet-campaigns

bench-build: bench-deps ## the benchmarks, and the program without CYGNET_BIN
	cargo build --release --locked -p cygnet-bench $(if $(CYGNET_BIN),,-p cygnet)

bench-previous: ## the previous release, optimised, as a contender of bench
	@scripts/deps.sh build
	@scripts/test/previous-release.sh --release

bench-deps: ## install the peers, php-fpm, strace and valgrind
	@scripts/deps.sh bench $(if $(PEERS),peers)
