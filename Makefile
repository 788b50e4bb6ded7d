# The everyday targets; scripts/suites.mk has the rest. Each is a script or a few commands, so that nothing needs make.
.DEFAULT_GOAL := help
ALL_TARGETS := $(shell sed -n 's/^\([a-z0-9-]*\):.*/\1/p' Makefile scripts/suites.mk)
.PHONY: $(ALL_TARGETS)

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

# Only the command line names a suite: some systems have the host's name in the environment's NAME.
ifeq ($(origin NAME),command line)
CHOSEN := $(NAME)
endif
UNKNOWN := $(filter-out $(filter-out suite,$(ALL_TARGETS)),$(CHOSEN))

# Prints a makefile's comments that begin with ##, under the headings that begin with ##@.
# A comment fits 80 columns with up to 57 characters, and can go on in the next line.
DESCRIBE := sed -n -e 's/^\#\#@ \(.*\)/\n\1/p' -e 's/^\([a-z0-9-]*\):.*\#\# \(.*\)/  \1\t\2/p' -e 's/^\#\# /\t/p'

help:
	@echo 'Usage: make TARGET. Targets install the Debian packages that they need.'
	@$(DESCRIBE) Makefile | expand -t 13

##@ Try and install

demo: ## see what clients notice of an upgrade or a power cut
## (ARGS=--keep, --log or --spread)
	@scripts/deps.sh demo
	@scripts/demo.sh $(ARGS)

install: man ## install the program, manual and unit (PREFIX, DESTDIR)
	DESTDIR=$(DESTDIR) PREFIX=$(PREFIX) scripts/install.sh

deb: man ## packages for Debian 12 and 13, in target/deb
	@scripts/deps.sh deb
	@scripts/package/deb.sh

rpm: man ## RPM packages, in target/rpm
	@scripts/deps.sh rpm
	@scripts/package/rpm.sh

image: man ## an OCI image for Compose and Kubernetes, in target/image
	@scripts/deps.sh image
	@scripts/package/image.sh

##@ Test

test: ## unit tests, simulator, main scenarios (TEST_ARGS=name)
	@scripts/deps.sh test
	@PROFILE=$(PROFILE) scripts/test/run.sh $(if $(TEST_ARGS),,quick)

test-lab: ## more scenarios, beside real databases and other balancers
	@scripts/deps.sh lab
	@PROFILE=$(PROFILE) scripts/test/run.sh lab

test-full: ## the remaining scenarios, and the chaos schedules
	@scripts/deps.sh lab
	@PROFILE=$(PROFILE) scripts/test/run.sh full

check: ## formatting, lints, documentation, scripts, alert rules
	@scripts/deps.sh check
	@scripts/check.sh

suite: $(if $(UNKNOWN),,$(CHOSEN)) ## list long tests, benchmarks and the rest; NAME=x runs one
ifneq ($(UNKNOWN),)
	$(error There is no suite '$(UNKNOWN)'. `make suite` lists them)
else ifeq ($(CHOSEN),)
	@echo 'Usage: make suite NAME=chaos [VARIABLE=value...], or just: make chaos'
	@$(DESCRIBE) scripts/suites.mk | expand -t 23
endif

##@ Build

deps: ## install the packages for the demo, the tests and check
	@scripts/deps.sh all

build: ## everything, in the dev profile
	@scripts/deps.sh build
	cargo build --workspace --all-targets --locked

release: ## the optimised program: target/release/cygnet
	@scripts/deps.sh build
	cargo build --release --locked -p cygnet

manual: ## regenerate docs/reference from the source
	CYGNET_RECORD=1 cargo test --locked --quiet --workspace --lib --test suite reference_is_current

clean: ## remove what was built
	cargo clean

include scripts/suites.mk
