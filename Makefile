# What a newcomer types. Everything else is `cargo xtask`.
PREFIX ?= /usr/local
# What the demos run: the unoptimised programs of the tests, which are built soonest, or with `KIND=release` those that
# users install.
KIND ?= dev
# The folder of the programs that `install` puts in place.
PROGRAMS ?= target/dist/release
CARGO ?= $(shell command -v cargo || echo $(HOME)/.cargo/bin/cargo)

.PHONY: setup demo demo-dev test test-unit test-all test-upgrade test-vm check-clients bench install install-files package

# Installs the packages that are missing.
setup:
	@scripts/setup

# Four hosts on this machine: a stack over all of them, and what becomes of it when a worker and the leader are killed.
demo: setup
	$(CARGO) xtask build $(if $(filter dev,$(KIND)),--dev)
	$(CARGO) xtask image
	PROGRAMS=$(CURDIR)/target/dist/$(KIND) scripts/demo

# A one-node cluster, a stack, and what becomes of it when the daemon is killed.
demo-dev: setup
	$(CARGO) xtask build $(if $(filter dev,$(KIND)),--dev)
	$(CARGO) xtask image
	PROGRAMS=$(CURDIR)/target/dist/$(KIND) scripts/demo-dev

VM_PACKAGES = qemu-system-x86 cpio
TEST_PACKAGES = python3-pip vde-wirefilter vdeplug golang-cfssl strace

# Lints, unit tests, a short simulation and the host tests. Every change must pass it. Needs root.
test:
	@scripts/setup $(TEST_PACKAGES)
	$(CARGO) xtask ci

# The tests that need neither root nor more than the build's packages.
test-unit:
	$(CARGO) test --workspace --lib --bins --test planning

# `make test`, plus the slow host tests, packages, the soak, a long simulation and the emulated machine.
test-all:
	@scripts/setup $(TEST_PACKAGES) $(VM_PACKAGES) systemd
	$(CARGO) xtask ci --all
	@$(MAKE) --no-print-directory check-clients

# Type-checks the client for macOS and Windows.
check-clients: setup
	PATH="$(dir $(CARGO)):$$PATH" scripts/check-clients

# The demo and a smoke test in an emulated machine, on Debian's kernel with cgroup v2.
test-vm:
	@scripts/setup $(VM_PACKAGES)
	$(CARGO) xtask vm --dev

# Upgrades three-node clusters from the last release under load. Builds that release too, so `make test` leaves it out.
test-upgrade: setup
	$(CARGO) xtask upgrade

# Beside runc, etcd and wireguard-go, which nothing else needs.
bench:
	@scripts/setup python3-pip runc etcd-server wireguard-go wireguard-tools
	$(CARGO) xtask clients
	PATH="$$PATH:$(CURDIR)/target/clients/docker/usr/bin" $(CARGO) xtask bench

# For this machine alone: the programs need its glibc and libseccomp.
install: setup
	$(CARGO) xtask build
	@$(MAKE) --no-print-directory install-files

# Puts built programs in place. shoald finds its helpers beside itself, or below libexec.
install-files:
	install -d $(addprefix $(DESTDIR)$(PREFIX)/,bin libexec/shoal lib/systemd/system)
	install $(addprefix $(PROGRAMS)/,shoal shoald) $(DESTDIR)$(PREFIX)/bin/
	install $(addprefix $(PROGRAMS)/,shoal-shim shoal-spawn shoal-net shoal-docker) $(DESTDIR)$(PREFIX)/libexec/shoal/
	sed 's|/usr/bin/|$(PREFIX)/bin/|' packaging/shoald.service >$(DESTDIR)$(PREFIX)/lib/systemd/system/shoald.service
	scripts/install-help $(PROGRAMS) $(DESTDIR)$(PREFIX)/share

# For other machines: a .deb and a tarball in target/dist, whose programs run with glibc 2.28 and later ones.
package:
	@scripts/setup python3-pip binutils
	$(CARGO) xtask build --portable
	scripts/package target/dist/portable target/dist
