# The front door. Each target is a script or one cargo command, so that nothing needs make.
# `make help` prints the comments that begin with ##, under the headings that begin with ##@.
.DEFAULT_GOAL := help
SEEDS ?= 2000
FROM ?= 0
.PHONY: $(shell sed -n 's/^\([a-z0-9-]*\):.*/\1/p' Makefile)

SHELL := /bin/sh
export PATH := $(or $(CARGO_HOME),$(or $(HOME),/root)/.cargo)/bin:$(PATH):/usr/local/sbin:/usr/sbin:/sbin
TARGET := $(or $(CARGO_TARGET_DIR),target)
PROFILE ?= dev
PREFIX ?= /usr/local
DESTDIR ?=
# Handed on: make demo ARGS="--help", make bench ARGS="--rounds 9".
ARGS ?=
# With ready programs in CYGNET_BIN (OpenSSL) and CYGNET_FAST_BIN (AWS-LC), packages and their checks compile nothing.
PROGRAM := $(if $(CYGNET_BIN),,release)
AWS_LC_PROGRAM := $(if $(CYGNET_FAST_BIN),,release-aws-lc)
AWS_LC := $(or $(CYGNET_FAST_BIN),$(abspath $(TARGET))/fast-tls/release/cygnet)

help:
	@sed -n -e 's/^##@ \(.*\)/\n\1/p' -e 's/^\([a-z0-9-]*\):.*## \(.*\)/  make \1\t\2/p' $(MAKEFILE_LIST) | expand -t 28

demo: ## watch a pair fail over, in network namespaces (ARGS=--spread: three nodes serve one address)
	@scripts/deps.sh demo
	cargo build --profile demo --locked -p cygnet -p cygnet-cluster-tests --bin cygnet --bin cygnet-lab
	CYGNET_BIN=$(abspath $(TARGET))/demo/cygnet $(TARGET)/demo/cygnet-lab demo $(ARGS)

install: man ## install the program, its manual pages and the systemd unit below /usr/local (PREFIX, DESTDIR)
	DESTDIR=$(DESTDIR) PREFIX=$(PREFIX) scripts/install.sh

deb: man ## build the packages for Debian 12 and 13 in target/deb
	@scripts/deps.sh deb
	@scripts/deb.sh

test: ## unit tests, the simulator, and a scenario for each main feature (installs packages; TEST_ARGS=name: any tests, by name)
	@scripts/deps.sh test
	@PROFILE=$(PROFILE) scripts/test.sh $(if $(TEST_ARGS),,quick)

test-lab: ## the other scenarios of CI, beside real databases, keepalived, nginx and others (installs them)
	@scripts/deps.sh lab
	@PROFILE=$(PROFILE) scripts/test.sh lab

test-full: ## all that CI leaves out: the remaining scenarios, the chaos schedules, and the tests of the benchmarks
	@scripts/deps.sh lab
	@PROFILE=$(PROFILE) scripts/test.sh full

check: ## formatting, lints, documentation, scripts, alert rules
	@scripts/deps.sh check
	@scripts/check.sh

##@ Building

deps: ## install all that the demo, make test, test-lab, test-full and check need (Debian 12)
	@scripts/deps.sh all

build: ## everything, in the dev profile
	@scripts/deps.sh build
	cargo build --workspace --all-targets --locked

release: ## the optimised program: target/release/cygnet
	@scripts/deps.sh build
	cargo build --release --locked -p cygnet

release-lab: ## optimised cygnet, cygnet-lab and cygnet-bench, and the packages that they use
	@scripts/deps.sh lab
	cargo build --release --locked -p cygnet -p cygnet-cluster-tests -p cygnet-bench

release-aws-lc: ## the program with AWS-LC instead of OpenSSL: target/fast-tls/release/cygnet (needs cmake and clang)
	@scripts/deps.sh fast-tls
	cargo build --release --locked -p cygnet --features fast-tls --target-dir $(TARGET)/fast-tls

man: $(PROGRAM) ## the manual pages, completions and schemas, in target/man
	@scripts/deps.sh man
	@scripts/man.sh

manual: ## the keys, commands, conditions and metrics in docs/reference, from the source
	CYGNET_RECORD=1 cargo test --locked --quiet --workspace --lib --bin cygnet --test suite reference_is_current

screenshot: ## docs/page.png, from a pair in the lab under five minutes of traffic
	@scripts/deps.sh page
	cargo build --locked -p cygnet
	CYGNET_PICTURES=$(abspath $(TARGET))/screenshot \
		cargo nextest run --locked -p cygnet-cluster-tests --test lab --run-ignored all -E 'test(/^page::screenshot/)'
	pngquant --force --strip --nofs --speed 1 --output docs/page.png $(TARGET)/screenshot/page.png

clean: ## remove what was built
	cargo clean

##@ Other packages

deb-aws-lc: man $(AWS_LC_PROGRAM) ## Debian packages with AWS-LC: cygnet-aws-lc
	@scripts/deps.sh deb
	@CYGNET_BIN=$(AWS_LC) scripts/deb.sh

rpm: man ## RPM packages in target/rpm
	@scripts/deps.sh rpm
	@scripts/rpm.sh

rpm-aws-lc: man $(AWS_LC_PROGRAM) ## RPM packages with AWS-LC
	@scripts/deps.sh rpm
	@CYGNET_BIN=$(AWS_LC) scripts/rpm.sh

image: man ## an OCI image in target/image, for packaging/compose and the static pod in packaging/kubernetes
	@scripts/deps.sh image
	@scripts/image.sh

arm64: man ## the Debian and RPM packages and the image for arm64, cross-compiled (root, downloads 500 MB)
	@scripts/arm64.sh

##@ Long tests

# Building its tests also builds the simulator, from the libraries that `make test` has compiled.
sim: ## whole clusters under SEEDS=2000 random seeds, from FROM=0; SEED=4711 runs one and shows it (docs/develop/simulator.md)
	@scripts/deps.sh build
	cargo test --locked --quiet --profile $(PROFILE) --workspace --test sim --no-run
	$(TARGET)/$(PROFILE:dev=debug)/cygnet-sim \
		$(if $(SEED),--seed $(SEED),--seeds $(SEEDS) --from $(FROM)) $(ARGS)

chaos: release-lab ## overlapping faults and commands against a real cluster, ten fresh seeds; SEED=4711, or DURATION=2h (docs/develop/chaos.md)
	CYGNET_BIN=$(or $(CYGNET_BIN),$(abspath $(TARGET))/release/cygnet) $(TARGET)/release/cygnet-lab chaos --keep $(TARGET)/chaos \
		$(if $(SEED),--seed $(SEED)) $(if $(DURATION),--duration $(DURATION)) $(ARGS)

settings: release-lab ## each wrong or harmless setting of a machine on a pair of its own: does the verdict follow the clients? (ARGS=--list)
	CYGNET_BIN=$(or $(CYGNET_BIN),$(abspath $(TARGET))/release/cygnet) $(TARGET)/release/cygnet-lab settings --keep $(TARGET)/settings $(ARGS)

firewalls: ## ufw and firewalld in the lab, with the commands of docs/start/firewalls.md (installs both, and enables neither)
	@scripts/deps.sh firewalls
	@PROFILE=$(PROFILE) TEST_ARGS="--run-ignored all firewalls::" scripts/test.sh

crashes: release-lab ## 20 power failures of the holder for each distance of adverts, 1,000 connections each; then 20 minutes of silence after a crash and after a move (35 minutes; RUNS=3 CONNECTIONS=200)
	CYGNET_BIN=$(abspath $(TARGET))/release/cygnet CYGNET_RUNS=$(or $(RUNS),20) CYGNET_CONNECTIONS=$(or $(CONNECTIONS),1000) \
		cargo nextest run --release --locked -p cygnet-cluster-tests --test lab --test-threads 1 -E 'test(/^crashes::/)'
	CYGNET_BIN=$(abspath $(TARGET))/release/cygnet \
		cargo nextest run --release --locked -p cygnet-cluster-tests --test lab --test-threads 2 --run-ignored only -E 'test(/^crashes::/)'

integrity: release-lab ## 10,000 connections and flows byte by byte, also while servers die, and 200 reloads under load (a few minutes)
	CYGNET_BIN=$(abspath $(TARGET))/release/cygnet CYGNET_CONNECTIONS=10000 CYGNET_RELOADS=200 \
		cargo nextest run --release --locked -p cygnet-cluster-tests --test lab \
		-E 'test(/^(integrity|reload|attack|half_open)::/)'

spread: ## all scenarios of several nodes that serve one address, behind BIRD and with FRR (installs FRR)
	@scripts/deps.sh spread
	@PROFILE=$(PROFILE) TEST_ARGS="--run-ignored all spread" scripts/test.sh

packets: ## ten million random packets through each parser of advertisements (a few minutes)
	@scripts/deps.sh build
	CYGNET_PACKETS=10000000 cargo test -p cygnet-netlink --test suite many_packets -- --nocapture

kernels: ## the tests of kernel forwarding and spread on the kernels of Debian 12 and 13, under emulation (FILTER=name, SUITES=trixie)
	@scripts/deps.sh kernels
	@PROFILE=$(PROFILE) scripts/kernels.sh $(FILTER)

examples-check: ## all examples before real servers, also the large ones (installs Patroni, Postfix, RabbitMQ, FreeRADIUS, rsyslog, xrdp, nginx)
	@scripts/deps.sh examples
	@PROFILE=$(PROFILE) CYGNET_SWITCHES=20 TEST_ARGS="--run-ignored all deployments::" scripts/test.sh

import-check: ## all imported configurations beside the real HAProxy and nginx
	@scripts/deps.sh lab
	@PROFILE=$(PROFILE) TEST_ARGS="--run-ignored all equivalence::" scripts/test.sh

import-oracle: ## COUNT=1000 generated configurations each of HAProxy, nginx and keepalived, from FROM=0, beside the real programs
	@scripts/deps.sh lab
	cargo build --locked -p cygnet
	cd cluster-tests && python3 -B -m oracle --count $(or $(COUNT),1000) --seed $(FROM) $(ARGS)

apps-check: ## Django, Gitea, Radicale and oauth2-proxy behind nginx and behind its import, with Chromium and REDbot (needs micromamba; installs below target/)
	@scripts/deps.sh apps
	$(if $(CYGNET_BIN),,cargo build --locked -p cygnet)
	@scripts/apps-check.sh

http2-check: ## Chromium, Firefox, curl, Go, Java and gRPC over HTTP/2, across an apply and an upgrade (installs them; ARGS=firefox)
	@scripts/deps.sh http2
	$(if $(CYGNET_BIN),,cargo build --locked -p cygnet)
	cd cluster-tests && CYGNET_BIN=$(abspath $(or $(CYGNET_BIN),$(TARGET)/debug/cygnet)) \
		/usr/bin/python3 -B -m web.http2 $(abspath $(TARGET))/http2-check $(ARGS)

page-check: page-lint ## the status page in Chromium, before a real pair in trouble (PICTURES=folder keeps screenshots)
	@scripts/deps.sh page
	cargo build --locked -p cygnet
	CYGNET_AXE=$(abspath $(TARGET))/page-tools/node_modules/axe-core/axe.min.js CYGNET_PICTURES=$(abspath $(PICTURES)) \
		cargo nextest run --locked -p cygnet-cluster-tests --test lab --run-ignored all --test-threads 1 \
		-E 'test(/^page::/) - test(/^page::screenshot/)'

pen-suite: ## Pen's own test suite against our pen: PEN_SUITE=/path/to/testsuite.sh, from Pen's repository
	@scripts/deps.sh lab
	@PEN_SUITE=$(abspath $(PEN_SUITE)) PROFILE=$(PROFILE) TEST_ARGS="--run-ignored all pen_suite::" scripts/test.sh

test-fast-tls: ## all TLS tests over AWS-LC (needs cmake and clang; builds for some ten minutes the first time)
	@scripts/deps.sh fast-tls lab
	@PROFILE=$(PROFILE) scripts/test-fast-tls.sh

##@ Other checks

page-lint: ## types, lints and format of the status page (installs the tools with npm, below target/; ARGS=--write formats)
	@scripts/deps.sh check
	@scripts/page-lint.sh $(ARGS)

audit: ## licences, sources and advisories of the dependencies (needs cargo-deny, which downloads the advisories)
	cargo deny --workspace check

dashboard-check: ## the Grafana dashboard against Grafana's model of the format (installs it with pip, below target/)
	@scripts/deps.sh dashboard
	python3 -m venv $(TARGET)/venv
	$(TARGET)/venv/bin/pip install --quiet grafana-foundation-sdk
	$(TARGET)/venv/bin/python packaging/grafana/check.py

fuzz-build: ## the fuzz targets compile
	@scripts/deps.sh build
	cargo check --manifest-path fuzz/Cargo.toml --all-targets

##@ Checks of packages and installation

deb-check: man $(AWS_LC_PROGRAM) ## the Debian packages under a real systemd, in a fresh Debian 12 and 13 (root, downloads 400 MB)
	@scripts/deb-check.sh

rpm-check: man $(AWS_LC_PROGRAM) ## the RPM packages with dnf under a real systemd, in a fresh Debian 12 (root)
	@scripts/rpm-check.sh

grow-check: man ## one machine under systemd gets a certificate, reboots, and grows into a pair without a failed request (root)
	@scripts/grow-check.sh

compose-check: man ## the image under Docker Compose: a new container keeps its certificate, and grows into a pair (root)
	@scripts/compose-check.sh

image-check: man ## a pair of static pods under containerd and KUBELET=/path/to/kubelet (root)
	@scripts/image-check.sh

arm64-check: arm64 ## the arm64 package in a fresh Debian 12, and a pair under emulation (root)
	@scripts/arm64-check.sh

ansible-check: man $(AWS_LC_PROGRAM) ## the Ansible role makes a pair of two fresh hosts over SSH, and changes nothing the second time (root)
	@scripts/ansible-check.sh

cargo-install-check: ## cargo install --git of the last commit gives a program that runs a pair (ARGS=--debug is quicker)
	@scripts/deps.sh demo
	@scripts/cargo-install-check.sh $(ARGS)

vagrant-check: release ## the Vagrantfile, and its provisioning in a chroot (root, downloads Debian)
	@scripts/vagrant-check.sh

##@ Measurements

BENCH = CYGNET_BIN=$(abspath $(TARGET))/release/cygnet $(TARGET)/release/cygnet-bench

bench-deps: ## install the peers, wrk, strace and valgrind
	@scripts/deps.sh bench

bench: bench-deps release-lab $(AWS_LC_PROGRAM) ## CPU and memory per operation, with OpenSSL and AWS-LC, beside HAProxy, nginx and Pen (docs/develop/benchmarks.md)
	CYGNET_FAST_BIN=$(AWS_LC) $(BENCH) run $(ARGS)
	$(if $(ARGS),,$(BENCH) run --pinned --workloads site-keep-alive,site-tls,site-large,site-h2-8,site-h2-1)
	$(if $(ARGS),,CYGNET_FAST_BIN=$(AWS_LC) $(BENCH) latency)
	$(if $(ARGS),,CYGNET_FAST_BIN=$(AWS_LC) $(BENCH) sites)
	$(if $(ARGS),,$(BENCH) forward)

bench-quick: bench-deps release-lab ## system calls per request, connection and datagram, with limits that fail; then instructions
	$(BENCH) calls $(ARGS)
	$(if $(ARGS),,$(BENCH) instructions)

bench-instructions: bench-deps $(PROGRAM) ## instructions per request beside HAProxy, of the release build or CYGNET_BIN (ARGS="--profiles FOLDER")
	cargo build --locked -p cygnet-bench
	CYGNET_BIN=$(or $(CYGNET_BIN),$(abspath $(TARGET))/release/cygnet) $(TARGET)/debug/cygnet-bench instructions $(ARGS)

matrix: bench-deps release-lab ## each fault on Cygnet, keepalived + HAProxy and ucarp + Pen: docs/develop/failure-matrix.md (50 minutes; ARGS="--runs 3 --rows stopped", or ARGS=--spread, ARGS=--settings)
	CYGNET_BIN=$(abspath $(TARGET))/release/cygnet $(TARGET)/release/cygnet-lab matrix --write docs/develop/failure-matrix.md $(ARGS)

compare: $(PROGRAM) ## everyday events on Cygnet and on HAProxy or nginx; fails if Cygnet is worse: docs/develop/comparison.md (ARGS=--list)
	@scripts/deps.sh lab
	cargo build --locked -p cygnet-cluster-tests --bin cygnet-lab
	CYGNET_BIN=$(or $(CYGNET_BIN),$(abspath $(TARGET))/release/cygnet) $(TARGET)/debug/cygnet-lab compare --keep $(TARGET)/compare \
		--write docs/develop/comparison.md $(ARGS)

bars: bench-deps release-lab ## every published limit, measured: 20 failovers of each kind, calls, CPU (20 minutes)
	@scripts/bars.sh
