# The common tasks. `cargo xtask --help` lists the others.
PREFIX ?= /usr/local
# The programs that the demos run: `dev` builds fastest, and `release` is what users install.
KIND ?= dev
# The directory of the programs that `install-files` copies.
PROGRAMS ?= target/dist/release
CARGO ?= $(shell command -v cargo || echo $(HOME)/.cargo/bin/cargo)
HOST_ARCH := $(if $(filter aarch64,$(shell uname -m)),arm64,amd64)
# The architecture of `package` and `test-vm`: amd64 or arm64.
ARCH = $(HOST_ARCH)

.PHONY: setup demo demo-dev test test-unit test-all test-release test-upgrade test-vm check-clients bench install install-files package
.PHONY: setup-arch deny advisories fuzz manual

# Installs missing system packages.
setup:
	@xtask/scripts/setup

RUST_TARGET_amd64 = x86_64-unknown-linux-gnu
RUST_TARGET_arm64 = aarch64-unknown-linux-gnu
CROSS_PACKAGES_amd64 = gcc-x86-64-linux-gnu libc6-dev-amd64-cross
CROSS_PACKAGES_arm64 = gcc-aarch64-linux-gnu libc6-dev-arm64-cross

# Installs the tools that build portable programs for ARCH.
setup-arch:
	$(if $(RUST_TARGET_$(ARCH)),,$(error expected ARCH=amd64 or ARCH=arm64, found "$(ARCH)"))
	@xtask/scripts/setup python3-pip binutils
ifneq ($(ARCH),$(HOST_ARCH))
	@xtask/scripts/setup $(CROSS_PACKAGES_$(ARCH)) qemu-user
	$(dir $(CARGO))rustup target add $(RUST_TARGET_$(ARCH))
endif

# Deploys a stack on four hosts on this machine, then kills a worker and the leader.
demo: setup
	$(CARGO) xtask build $(if $(filter dev,$(KIND)),--dev)
	$(CARGO) xtask image
	PROGRAMS=$(CURDIR)/target/dist/$(KIND) xtask/scripts/demo

# Deploys a stack on a one-node cluster, then kills the daemon.
demo-dev: setup
	$(CARGO) xtask build $(if $(filter dev,$(KIND)),--dev)
	$(CARGO) xtask image
	PROGRAMS=$(CURDIR)/target/dist/$(KIND) xtask/scripts/demo-dev

VM_PACKAGES = qemu-system-$(if $(filter arm64,$(ARCH)),arm,x86) cpio
TEST_PACKAGES = python3-pip vde-wirefilter vdeplug golang-cfssl strace pebble knot chromium

# Lints, unit tests, a short simulation and the host tests. Every change must pass it. Needs root.
test:
	@xtask/scripts/setup $(TEST_PACKAGES)
	$(CARGO) xtask ci

# Some unit tests of these crates need root, for example to mount file systems. `make test` runs them.
ROOT_CRATES = agent-runtime data images manager node overlay-net spawn wireguard

# The unit tests of the other crates, which need no root.
test-unit:
	$(CARGO) test --workspace $(ROOT_CRATES:%=--exclude shoal-%) --lib --bins --test planning

# `make test`, plus `deny`, the slow host tests, the soak and a long simulation.
test-all: deny
	@xtask/scripts/setup $(TEST_PACKAGES) websocketd openssh-server sudo
	$(CARGO) xtask ci --all

# What a release needs besides `test-all`: packages, `cargo install`, emulated servers, the clients and the upgrade.
test-release:
	@xtask/scripts/setup $(TEST_PACKAGES) systemd qemu-system-x86 mmdebstrap openssh-client
	$(MAKE) package ARCH=amd64
	$(CARGO) xtask build --dev
	$(CARGO) xtask image
	$(CARGO) xtask hosts --release
	$(MAKE) test-vm
	$(MAKE) package test-vm KIND=dev ARCH=$(filter-out $(HOST_ARCH),amd64 arm64)
	$(MAKE) check-clients test-upgrade

# Type-checks the client for macOS and Windows.
check-clients: setup
	PATH="$(dir $(CARGO)):$$PATH" xtask/scripts/check-clients

# The demo and a smoke test in an emulated machine, on Debian's kernel with cgroup v2.
test-vm: setup-arch
	@xtask/scripts/setup $(VM_PACKAGES)
	$(CARGO) xtask vm --dev --arch $(ARCH)

CARGO_DENY = target/tools/deny/bin/cargo-deny

# Checks the dependencies' licences and sources, and that none is banned by deny.toml.
deny: $(CARGO_DENY)
	$(CARGO_DENY) --locked check licenses bans sources

# Checks the dependencies for known vulnerabilities. Downloads the RustSec database from GitHub.
advisories: $(CARGO_DENY)
	$(CARGO_DENY) --locked check advisories

# conda-forge's build saves several minutes of compiling.
$(CARGO_DENY):
	if command -v micromamba >/dev/null; then \
		micromamba create --yes --quiet --channel conda-forge --prefix $(CURDIR)/target/tools/deny cargo-deny=0.19.0; \
	else \
		$(CARGO) install --locked --root target/tools/deny cargo-deny@0.19.0; \
	fi

MDBOOK = target/tools/mdbook/bin/mdbook

# Builds the manual in target/manual/book, and checks its links. Needs Python 3.9 or later.
manual: $(MDBOOK)
	python3 docs/build.py $(MDBOOK)

$(MDBOOK):
	if command -v micromamba >/dev/null; then \
		micromamba create --yes --quiet --channel conda-forge --prefix $(CURDIR)/target/tools/mdbook mdbook=0.5.2; \
	else \
		$(CARGO) install --locked --root target/tools/mdbook mdbook@0.5.2; \
	fi

FUZZ_CRATES = overlay-net overlay-net/wireguard
FUZZ_SECONDS = 60

# Runs every fuzz target for FUZZ_SECONDS. The sanitizers need a nightly compiler, so they are off.
fuzz: setup
	@xtask/scripts/setup g++
	$(CARGO) install --locked --debug --root target/tools/fuzz cargo-fuzz@0.13.2
	for file in $(wildcard $(FUZZ_CRATES:=/fuzz/fuzz_targets/*.rs)); do \
		target/tools/fuzz/bin/cargo-fuzz run --sanitizer none $(FUZZ_FLAGS) --fuzz-dir $${file%/fuzz_targets/*} \
			$$(basename $$file .rs) -- -max_total_time=$(FUZZ_SECONDS) || exit; \
	done

# Upgrades and downgrades clusters of the last release under load. Builds that release too, so `make test` leaves it out.
test-upgrade: setup
	$(CARGO) xtask upgrade

# Measures Shoal beside runc, etcd, wireguard-go, restic, rsync and three proxies, and rewrites docs/benchmarks.md.
bench:
	@xtask/scripts/setup python3-pip runc etcd-server wireguard-go wireguard-tools rsync time nghttp2-client chromium qemu-system-x86 mmdebstrap openssh-client
	$(CARGO) xtask clients
	PATH="$$PATH:$(CURDIR)/target/clients/docker/usr/bin" $(CARGO) xtask bench

# Builds and installs for this machine. The programs depend on its glibc and libseccomp.
install: setup
	$(CARGO) xtask build
	@$(MAKE) --no-print-directory install-files

# Installs programs that are already built. shoald looks for its helpers in its own directory and in libexec.
install-files:
	install -d $(addprefix $(DESTDIR)$(PREFIX)/,bin libexec/shoal lib/systemd/system)
	install $(addprefix $(PROGRAMS)/,shoal shoald) $(DESTDIR)$(PREFIX)/bin/
	install $(addprefix $(PROGRAMS)/,shoal-shim shoal-spawn shoal-net shoal-docker shoal-data shoal-http) $(DESTDIR)$(PREFIX)/libexec/shoal/
	sed 's|/usr/bin/|$(PREFIX)/bin/|' packaging/shoald.service >$(DESTDIR)$(PREFIX)/lib/systemd/system/shoald.service
	xtask/scripts/install-help $(PROGRAMS) $(DESTDIR)$(PREFIX)/share

# For other machines: a .deb and a tarball in target/dist, whose programs run with glibc 2.28 and later ones.
# With `KIND=dev` the programs are unoptimised, which tests the packaging much sooner.
package: KIND = release
package: setup-arch
	$(CARGO) xtask build --portable --arch $(ARCH) $(if $(filter dev,$(KIND)),--dev)
	xtask/scripts/package target/dist/portable-$(ARCH)$(if $(filter dev,$(KIND)),-dev) target/dist
