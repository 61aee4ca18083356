# What one does here. Everything is in the scripts: tests/install, tests/guest/build, tests/demo, tests/run, .ci/run.

.PHONY: help build portal portal-pictures demo demo-down demo-drivers demo-drivers-down demo-storage demo-storage-down test test-long test-release test-nested test-package test-clients test-install lint bench chaos power-cuts storage-kills ha-load fuzz sim package rpm image install guest

# The program as `make test` builds it, so that neither builds it again. There are no examples, but asking for them gives the
# dependencies the features that the tests add.
BUILD = cargo build --locked --workspace --bins --examples
# The end-to-end tests as `make test` builds them, against a release build of the program.
E2E_OF_RELEASE = DUNLIN_PROGRAM=$(CURDIR)/target/release/dunlin cargo test --locked --workspace --test e2e

help: ## this list
	@sed -n 's/^\([a-z-]*\):.*## /\1 \t/p' $(MAKEFILE_LIST) | expand -t 12

build: portal ## the program for tests and demos, target/debug/dunlin
	$(BUILD)

portal: ## the portal, in web/dist, where a debug build reads it
	@tests/install web
	@npm --prefix web run --silent build

portal-pictures: build ## a picture of every page in target/portal, wide and narrow, light and dark, with HOSTS=3 simulated hosts
	@tests/install test
	HOSTS=$(or $(HOSTS),3) tests/portal target/debug/dunlin pictures

demo: portal guest ## three controllers, three hosts, six real guests, on this machine; leaves them running
	$(BUILD)
	tests/demo

demo-down: ## remove every process, namespace and file of the demo
	tests/demo down

demo-drivers: guest ## a QEMU, a libvirt, a container and a user mode host in one fleet, by the same verbs; as root
	@tests/install drivers
	$(BUILD)
	tests/demo-drivers

demo-drivers-down: ## remove every process and file of that demo
	tests/demo-drivers down

demo-storage: install guest ## a VM on shared storage: migrated, backed up, cloned, moved and restored while it writes; as root
	$(BUILD)
	tests/demo-storage

demo-storage-down: ## remove every process, namespace and file of that demo
	tests/demo-storage down

test: ## the gate: every feature once, with real guests, and the checks of the Helm chart and the alert rules; as root
	tests/run
	@tests/install charts
	tests/package/charts

test-long: ## repetitions, matrices, variants, and the guests on another QEMU; PART=simulation writes faults ha ha-nested san server storage sources directories drivers clients libvirt debian networks terraform hardware arm64 packages kubernetes portal selftest rest other-qemu
	tests/run long $(PART)

test-release: ## all that a release has to pass, with a table of parts, commits and times; continues where it was interrupted; PART=... repeats parts
	tests/release $(PART)

test-nested: ## drivers on real KVM and on a real Xen, pools on a real NFS server, each on a nested machine; up to an hour
	tests/nested/kvm
	tests/nested/nfs
	tests/nested/xen

test-package: install guest portal ## packages, image, chart and alert rules: built, judged, installed by the manual; as root, two minutes
	@tests/install test-package
	DUNLIN_PORTAL=embed $(BUILD)
	tests/package/run target/debug/dunlin

test-clients: install ## the commands of older releases against a cluster of this one: OLD="PROGRAM..."; a minute for each
	$(BUILD)
	tests/package/clients target/debug/dunlin $(OLD)

test-install: install guest ## `cargo install --git` and the main job without a checkout; a quarter of an hour
	tests/package/cargo

lint: ## formatting, clippy, dependencies
	tests/lint

bench: portal guest ## the numbers of docs/PERFORMANCE.md
	@tests/install bench
	cargo build --locked --profile dist --package dunlin --package dunlin-tests --bin dunlin --bench bench
	cargo bench --locked --profile dist --package dunlin --package dunlin-tests --bench bench
	tests/portal target/dist/dunlin bench

chaos: install ## kill, stop and cut off controllers and agents under load for MINUTES=15, with the random faults of SEED=1, then look what is lost; as root
	cargo build --locked --release
	cargo bench --locked --package dunlin-tests -- chaos

power-cuts: install guest ## cut the power of a controller's machine under load CUTS=200 times, then look what is lost
	cargo build --locked --release --package dunlin
	DUNLIN_CUTS=$(or $(CUTS),200) $(E2E_OF_RELEASE) a_power_cut -- --nocapture

storage-kills: install guest ## cut off creating, cloning, moving, backing up and restoring disks KILLS=50 times each, half of them by a power cut; as root
	cargo build --locked --release --package dunlin
	DUNLIN_KILLS=$(or $(KILLS),50) $(E2E_OF_RELEASE) storage_kills -- --nocapture --test-threads 3

ha-load: install guest ## a highly available guest under full CPU and disk load for MINUTES=20, and when a leader with AGENTS=1000 dies; as root
	cargo build --locked --release --package dunlin
	DUNLIN_LOAD_MINUTES=$(or $(MINUTES),20) DUNLIN_AGENTS=$(or $(AGENTS),1000) $(E2E_OF_RELEASE) ha::long::load -- --nocapture --test-threads 1

fuzz: install ## every reader of bytes from outside against mutated files, for MINUTES (20) each; ONLY=qmp,body FROM=1500
	FUZZ_MINUTES=$(or $(MINUTES),20) FUZZ_ONLY=$(ONLY) FUZZ_FROM=$(or $(FROM),1500) \
		cargo test --locked --release --package dunlin-tests --test fuzz no_reader -- --nocapture

sim: install ## the fleet simulated, everything breaking that can: SEEDS=10000 runs, FROM=1 the first
	DUNLIN_SIM_SEEDS=$(or $(SEEDS),10000) DUNLIN_SIM_SEED=$(or $(FROM),1) \
		cargo test --locked --release --package dunlin-tests --test sim -- whatever_breaks ha::long::leases ha::fleet --nocapture

# What runs the steps of `make package ARCH=arm64` on a machine of another architecture.
CROSS = $(if $(filter-out $(shell dpkg --print-architecture),$(ARCH)),$(if $(filter arm64,$(ARCH)),charts/arm64,$(error ARCH must be arm64)))

package: portal ## Debian packages in target/package; ARCH=arm64 for Arm hosts; BINARY=path packs a program that is built already
	@tests/install package
	$(if $(BINARY),,DUNLIN_PORTAL=embed $(CROSS) cargo build --locked --profile dist)
	$(CROSS) charts/debian/build $(or $(BINARY),target/$(if $(CROSS),arm64/aarch64-unknown-linux-gnu/)dist/dunlin) target/package$(if $(CROSS),-arm64)

rpm: portal ## RPMs for Enterprise Linux 9 in target/package; ARCH and BINARY as above
	@tests/install rpm
	$(if $(BINARY),,DUNLIN_PORTAL=embed $(CROSS) cargo build --locked --profile dist)
	$(CROSS) charts/rpm/build $(or $(BINARY),target/$(if $(CROSS),arm64/aarch64-unknown-linux-gnu/)dist/dunlin) target/package$(if $(CROSS),-arm64)

image: portal ## a container image in target/image, without a container engine; BINARY=path as above
	@tests/install package
	$(if $(BINARY),,DUNLIN_PORTAL=embed cargo build --locked --profile dist)
	charts/image/build $(or $(BINARY),target/dist/dunlin) target/image

install: ## what is missing on this machine
	@tests/install

guest: install ## the small Debian guest, in target/guest
	@tests/guest/build
