# The common tasks. `cargo xtask --help` lists the others.
PREFIX ?= /usr/local
# The programs that the demos run: `dev` builds fastest, and `release` is what users install.
KIND ?= dev
# A directory of compiled programs. The demos run them instead of building their own, and `install-files` copies them.
PROGRAMS ?=
CARGO ?= $(shell command -v cargo || echo $(HOME)/.cargo/bin/cargo)
HOST_ARCH := $(if $(filter aarch64,$(shell uname -m)),arm64,amd64)
# The architecture of `package` and `test-vm`: amd64 or arm64.
ARCH = $(HOST_ARCH)
OTHER_ARCH := $(filter-out $(HOST_ARCH),amd64 arm64)

.PHONY: setup demo demo-dev test test-unit test-all test-release test-upgrade test-vm check-clients bench install install-files package
.PHONY: demo-programs lint test-hosts test-slow parts setup-arch deny advisories fuzz manual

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

DEMO_PROGRAMS = $(or $(PROGRAMS),target/dist/$(if $(filter dev,$(KIND)),demo,release))

demo-programs: setup
	$(if $(PROGRAMS),,$(CARGO) xtask $(if $(filter dev,$(KIND)),build-demo,build))
	@test -x "$(DEMO_PROGRAMS)/shoal" -a -x "$(DEMO_PROGRAMS)/shoald" || \
		{ echo "expected shoal and shoald in $(DEMO_PROGRAMS): set PROGRAMS to their directory, or leave it out to build them" >&2; exit 1; }

# Deploys a stack on four hosts on this machine, then kills a worker and the leader.
demo: demo-programs
	$(CARGO) xtask image --demo
	PROGRAMS="$(DEMO_PROGRAMS)" xtask/scripts/demo

# Deploys a stack on a one-node cluster, then kills the daemon. Needs no root once `make setup` has run.
demo-dev: demo-programs
	$(CARGO) xtask image
	PROGRAMS="$$(realpath "$(DEMO_PROGRAMS)")" xtask/scripts/demo-dev

VM_PACKAGES = qemu-system-$(if $(filter arm64,$(ARCH)),arm,x86) cpio

# xtask/src/ci/parts.rs has the parts of these targets. Every change must pass the first three. All but `lint` need root.
lint test test-hosts test-slow test-release: setup
	$(CARGO) xtask ci $@

# Everything except for `test-release`.
test-all: setup
	$(CARGO) xtask ci lint test test-hosts test-slow

# Runs the parts or targets in PARTS together.
parts: setup
	$(CARGO) xtask ci $(PARTS)

# Some unit tests of these crates need root, for example to mount file systems. `make test` runs them.
ROOT_CRATES = agent-runtime data images manager node overlay-net spawn wireguard

# The unit tests of the other crates, which need no root.
test-unit:
	$(CARGO) test --workspace $(ROOT_CRATES:%=--exclude shoal-%) --lib --bins --test planning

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
# It checks that the nodes report their commit, which a development build has only on request.
test-upgrade: setup
	SHOAL_COMMIT=$$(git rev-parse --short=8 HEAD) $(CARGO) xtask upgrade $(MANAGERS:%=--managers %)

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
install-files: BUILT = $(or $(PROGRAMS),target/dist/release)
install-files:
	install -d $(addprefix $(DESTDIR)$(PREFIX)/,bin libexec/shoal lib/systemd/system)
	install $(addprefix $(BUILT)/,shoal shoald) $(DESTDIR)$(PREFIX)/bin/
	install $(addprefix $(BUILT)/,shoal-shim shoal-spawn shoal-net shoal-docker shoal-data shoal-http) $(DESTDIR)$(PREFIX)/libexec/shoal/
	sed 's|/usr/bin/|$(PREFIX)/bin/|' packaging/shoald.service >$(DESTDIR)$(PREFIX)/lib/systemd/system/shoald.service
	xtask/scripts/install-help $(BUILT) $(DESTDIR)$(PREFIX)/share

# For other machines: a .deb and a tarball in target/dist, whose programs run with glibc 2.28 and later ones.
# With `KIND=dev` the programs are unoptimised, which tests the packaging much sooner.
package: KIND = release
package: setup-arch
	$(CARGO) xtask build --portable --arch $(ARCH) $(if $(filter dev,$(KIND)),--dev)
	xtask/scripts/package target/dist/portable-$(ARCH)$(if $(filter dev,$(KIND)),-dev) target/dist
