# The front door. Each target is a script or one cargo command, so that nothing needs make.
#   make demo         the pair, two servers and a client on this machine, live
#   make quick        a choice of the tests, in two minutes
#   make test         all tests, with totals
.DEFAULT_GOAL := help
SEEDS ?= 10000
FROM ?= 0
.PHONY: help deps bench-deps build release demo quick test test-fast-tls page-lint page-check screenshot pen-suite examples-check check audit dashboard-check kernels sim chaos bench bench-quick matrix bars crashes integrity manual man vagrant-check install release-aws-lc deb deb-aws-lc rpm rpm-aws-lc image arm64 deb-check rpm-check image-check arm64-check ansible-check cargo-install-check packets fuzz-build clean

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

help: ## this list
	@sed -n 's/^\([a-z0-9-]*\):.*## \(.*\)/  make \1\t\2/p' $(MAKEFILE_LIST) | expand -t 28

deps: ## install what building, the demo, make test and make check need (Debian 12)
	@scripts/deps.sh build

bench-deps: ## the same, and the peers, wrk and strace for the benchmarks
	@scripts/deps.sh bench

build: deps ## everything, in the dev profile
	cargo build --workspace --all-targets --locked

release: deps ## target/release/cygnet and cygnet-lab
	cargo build --release --locked -p cygnet -p cygnet-cluster-tests

release-aws-lc: ## the program with AWS-LC instead of OpenSSL: target/fast-tls/release/cygnet (needs cmake and clang)
	@scripts/deps.sh fast-tls
	cargo build --release --locked -p cygnet --features fast-tls --target-dir $(TARGET)/fast-tls

demo: release ## two balancers share an address, serve, die and take over: live (ARGS=--spread: three serve it at once)
	CYGNET_BIN=$(abspath $(TARGET))/release/cygnet $(TARGET)/release/cygnet-lab demo $(ARGS)

quick: deps ## units, 100 seeds of the simulator, one failover in the lab (two minutes, once built)
	@NEXTEST_PROFILE=quick CYGNET_SEEDS=100 PROFILE=$(PROFILE) scripts/test.sh

test: deps ## all tests (PROFILE=release for the other profile, TEST_ARGS=name for some)
	@PROFILE=$(PROFILE) scripts/test.sh

test-fast-tls: ## all TLS tests over AWS-LC (needs cmake and clang; builds for some ten minutes the first time)
	@scripts/deps.sh fast-tls
	@PROFILE=$(PROFILE) scripts/test-fast-tls.sh

page-lint: deps ## types, lints and format of the status page (installs the tools with npm, below target/; ARGS=--write formats)
	@scripts/page-lint.sh $(ARGS)

page-check: page-lint ## the status page in Chromium, before a real pair in trouble (PICTURES=folder keeps screenshots)
	@scripts/deps.sh page
	cargo build --locked -p cygnet
	CYGNET_AXE=$(abspath $(TARGET))/page-tools/node_modules/axe-core/axe.min.js CYGNET_PICTURES=$(abspath $(PICTURES)) \
		cargo nextest run --locked -p cygnet-cluster-tests --test lab --run-ignored all --test-threads 1 \
		-E 'test(/^page::/) - test(/^page::screenshot/)'

screenshot: ## docs/page.png, from a pair in the lab under five minutes of traffic
	@scripts/deps.sh page
	cargo build --locked -p cygnet
	CYGNET_PICTURES=$(abspath $(TARGET))/screenshot \
		cargo nextest run --locked -p cygnet-cluster-tests --test lab --run-ignored all -E 'test(/^page::screenshot/)'
	pngquant --force --strip --nofs --speed 1 --output docs/page.png $(TARGET)/screenshot/page.png

pen-suite: deps ## Pen's own test suite against our pen: PEN_SUITE=/path/to/testsuite.sh, from Pen's repository
	@PEN_SUITE=$(abspath $(PEN_SUITE)) PROFILE=$(PROFILE) TEST_ARGS="--run-ignored all pen_suite::" scripts/test.sh

examples-check: ## all examples before real servers, also the large ones (installs Patroni, Postfix, RabbitMQ, FreeRADIUS, rsyslog, xrdp, nginx)
	@scripts/deps.sh examples
	@PROFILE=$(PROFILE) CYGNET_SWITCHES=20 TEST_ARGS="--run-ignored all deployments::" scripts/test.sh

.PHONY: import-check
import-check: ## all imported configurations beside the real HAProxy and nginx (installs nginx's stream module)
	@scripts/deps.sh bench
	@PROFILE=$(PROFILE) TEST_ARGS="--run-ignored all equivalence::" scripts/test.sh

.PHONY: spread
spread: ## all scenarios of several nodes that serve one address, behind BIRD and with FRR (installs FRR)
	@scripts/deps.sh spread
	@PROFILE=$(PROFILE) TEST_ARGS="--run-ignored all spread" scripts/test.sh

check: deps ## formatting, lints, documentation, scripts, alert rules
	@scripts/check.sh

audit: ## licences, sources and advisories of the dependencies (needs cargo-deny, which downloads the advisories)
	cargo deny --workspace check

dashboard-check: ## the Grafana dashboard against Grafana's model of the format (installs it with pip, below target/)
	@scripts/deps.sh dashboard
	python3 -m venv $(TARGET)/venv
	$(TARGET)/venv/bin/pip install --quiet grafana-foundation-sdk
	$(TARGET)/venv/bin/python packaging/grafana/check.py

kernels: ## the tests of kernel forwarding on the kernels of Debian 12 and 13, under emulation (FILTER=name, SUITES=trixie)
	@scripts/deps.sh kernels
	@PROFILE=$(PROFILE) scripts/kernels.sh $(FILTER)

sim: deps ## whole clusters under SEEDS=10000 random seeds, from FROM=0; SEED=4711 runs one and shows it (docs/develop/simulator.md)
	cargo run --locked --quiet --profile $(PROFILE) -p cygnet-ha --features sim --example sim -- \
		$(if $(SEED),--seed $(SEED),--seeds $(SEEDS) --from $(FROM)) $(ARGS)

chaos: release ## overlapping faults and commands against a real cluster, ten fresh seeds; SEED=4711, or DURATION=2h (docs/develop/chaos.md)
	CYGNET_BIN=$(or $(CYGNET_BIN),$(abspath $(TARGET))/release/cygnet) $(TARGET)/release/cygnet-lab chaos --keep $(TARGET)/chaos \
		$(if $(SEED),--seed $(SEED)) $(if $(DURATION),--duration $(DURATION)) $(ARGS)

bench: bench-deps release $(AWS_LC_PROGRAM) ## CPU and memory per operation, with OpenSSL and AWS-LC, beside HAProxy, nginx and Pen (docs/develop/benchmarks.md)
	CYGNET_BIN=$(abspath $(TARGET))/release/cygnet CYGNET_FAST_BIN=$(AWS_LC) $(TARGET)/release/cygnet-bench run $(ARGS)
	$(if $(ARGS),,CYGNET_BIN=$(abspath $(TARGET))/release/cygnet $(TARGET)/release/cygnet-bench forward)

bench-quick: bench-deps release ## system calls per request, connection and datagram, with limits that fail
	CYGNET_BIN=$(abspath $(TARGET))/release/cygnet $(TARGET)/release/cygnet-bench calls $(ARGS)

matrix: bench-deps release ## each fault on Cygnet, keepalived + HAProxy and ucarp + Pen: docs/failure-matrix.md (50 minutes; ARGS="--runs 3 --rows stopped", or ARGS=--spread)
	CYGNET_BIN=$(abspath $(TARGET))/release/cygnet $(TARGET)/release/cygnet-lab matrix --write docs/failure-matrix.md $(ARGS)

bars: bench-deps release ## every published limit, measured: 20 failovers of each kind, calls, CPU (20 minutes)
	@scripts/bars.sh

crashes: release ## 20 power failures of the holder for each distance of adverts, 1,000 connections each; then 20 minutes of silence after a crash and after a move (35 minutes; RUNS=3 CONNECTIONS=200)
	CYGNET_BIN=$(abspath $(TARGET))/release/cygnet CYGNET_RUNS=$(or $(RUNS),20) CYGNET_CONNECTIONS=$(or $(CONNECTIONS),1000) \
		cargo nextest run --release --locked -p cygnet-cluster-tests --test lab --test-threads 1 -E 'test(/^crashes::/)'
	CYGNET_BIN=$(abspath $(TARGET))/release/cygnet \
		cargo nextest run --release --locked -p cygnet-cluster-tests --test lab --test-threads 2 --run-ignored only -E 'test(/^crashes::/)'

integrity: release ## 10,000 connections and flows byte by byte, also while servers die, and 200 reloads under load (a few minutes)
	CYGNET_BIN=$(abspath $(TARGET))/release/cygnet CYGNET_CONNECTIONS=10000 CYGNET_RELOADS=200 \
		cargo nextest run --release --locked -p cygnet-cluster-tests --test lab \
		-E 'test(/^(integrity|reload|attack|half_open)::/)'

vagrant-check: release ## the Vagrantfile, and its provisioning in a chroot (root, downloads Debian)
	@scripts/vagrant-check.sh

manual: ## the tables of docs/man/cygnet-config.5.md, from the keys (node/config/src/keys)
	cargo run --locked --quiet -p cygnet-config --example manual

man: $(PROGRAM) ## the manual pages and completions, in target/man
	@scripts/deps.sh man
	@scripts/man.sh

install: man ## the program, its manual pages and the systemd unit, below $(DESTDIR)$(PREFIX)
	DESTDIR=$(DESTDIR) PREFIX=$(PREFIX) scripts/install.sh

deb: man ## packages for Debian 12 and 13 in target/deb: cygnet, and cygnet-pen in the place of pen
	@scripts/deps.sh deb
	@scripts/deb.sh

deb-aws-lc: man $(AWS_LC_PROGRAM) ## the same with AWS-LC: cygnet-aws-lc
	@scripts/deps.sh deb
	@CYGNET_BIN=$(AWS_LC) scripts/deb.sh

rpm: man ## RPM packages in target/rpm
	@scripts/deps.sh rpm
	@scripts/rpm.sh

rpm-aws-lc: man $(AWS_LC_PROGRAM) ## the same with AWS-LC
	@scripts/deps.sh rpm
	@CYGNET_BIN=$(AWS_LC) scripts/rpm.sh

image: $(PROGRAM) ## an OCI image in target/image, for the static pod in packaging/kubernetes
	@scripts/deps.sh image
	@scripts/image.sh

arm64: man ## the Debian and RPM packages and the image for arm64, cross-compiled (root, downloads 500 MB)
	@scripts/arm64.sh

deb-check: man $(AWS_LC_PROGRAM) ## the Debian packages under a real systemd, in a fresh Debian 12 and 13 (root, downloads 400 MB)
	@scripts/deb-check.sh

rpm-check: man $(AWS_LC_PROGRAM) ## the RPM packages with dnf under a real systemd, in a fresh Debian 12 (root)
	@scripts/rpm-check.sh

image-check: $(PROGRAM) ## a pair of static pods under containerd and KUBELET=/path/to/kubelet (root)
	@scripts/image-check.sh

arm64-check: arm64 ## the arm64 package in a fresh Debian 12, and a pair under emulation (root)
	@scripts/arm64-check.sh

ansible-check: man $(AWS_LC_PROGRAM) ## the Ansible role makes a pair of two fresh hosts over SSH, and changes nothing the second time (root)
	@scripts/ansible-check.sh

cargo-install-check: deps ## cargo install --git of the last commit gives a program that runs a pair (ARGS=--debug is quicker)
	@scripts/cargo-install-check.sh $(ARGS)

packets: deps ## ten million random packets through each parser of advertisements (a few minutes)
	CYGNET_PACKETS=10000000 cargo test -p cygnet-netlink --test suite many_packets -- --nocapture

fuzz-build: deps ## the fuzz targets compile
	cargo check --manifest-path fuzz/Cargo.toml --all-targets

clean: ## remove what was built
	cargo clean
