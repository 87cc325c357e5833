# All targets first install what is missing. They call scripts with `sh`, because a zip file may lose their modes.
#
# make install          builds weavemesh and installs it on this host
# make demo             shows a mesh of three hosts in two clouds and a laptop, in network namespaces
# make demo-shell       the same, and keeps it up for a shell and the live map
# make demo-vm          a mesh of three virtual machines, each with its own kernel and systemd
# make test             for each edit: lint, the tests that need no root, and a small mesh of real agents
# make check            the part of `make test` that needs no root
# make test-all         before a release: all tests, in parts that can resume (PARTS); CONTRIBUTING.md lists their targets
# make test-status      prints which of these parts have passed on this source
# make coverage         reports the branch coverage of `make test`, or of the targets in COVER
# make audit            looks for known vulnerabilities in the pinned Python packages
# make bench            benchmarks; bench-kernel runs them in a virtual machine, bench-kubernetes on a cluster
# make bench-apps       runs etcd, PostgreSQL and nginx across three hosts while the mesh is disturbed
# make bench-busy-host  measures an idle agent beside Nebula, on hosts with many sockets, routes, interfaces or rules
# make fuzz             fuzzes frames, ring messages, handshakes, invitations and DNS messages (FUZZ_S: seconds for each)
# make image            builds the container image in dist/
# make dist             builds the wheel, the sdist and the wheel of the plugin for kubectl in dist/
# make deb              builds the Debian package in dist/
# make box              builds the Vagrant box and the Debian package in dist/, for the demo in deploy/vagrant
# make release          makes dist/release with all of these, for a web server (URL, KEY, VERSION, IMAGE: docs/guides/own-release.md)
# make docs             generates docs/reference from the code
# make golden           writes the listings of three typical hosts in tests/golden
# make screenshots      takes the pictures in docs/images with Chromium
# make constraints      updates the pinned Python packages
.PHONY: install demo demo-shell demo-vm setup lint check test test-system test-platforms test-helm test-kernel test-kubernetes test-nat fuzz \
	test-kernel-smoke test-kubernetes-smoke dist deb image release docs screenshots bench bench-kernel bench-kubernetes \
	test-long test-histories constraints clean test-all coverage audit setup-system setup-long test-image test-guests \
	setup-kubernetes setup-kubernetes-suite test-kubernetes-clusters test-kubernetes-emulated bench-apps test-docker \
	test-kubernetes-suite test-kubernetes-recipe test-kubernetes-upgrade test-hosts test-boot test-wireguard-go test-fleet \
	test-containers test-status test-system-and-long current-image

BIN := .venv/bin

# Without cached bytecode, each worker and each command would compile the source and the tests again.
unexport PYTHONDONTWRITEBYTECODE

# SHARD=2/4 runs the second of every four test files of a target.
SHARD := 1/1
shard = $(shell find $(1) -name 'test_*.py' $(2:%=! -name 'test_%.py') | LC_ALL=C sort -r | split -n r/$(SHARD))

setup:
	@sh scripts/setup.sh

setup-system: setup
	@sh scripts/setup-system.sh

setup-long: setup
	@sh scripts/setup-system.sh long

install:
	@sh scripts/install.sh

demo:
	@sh deploy/demo/run.sh

demo-shell:
	@sh deploy/demo/run.sh --shell

demo-vm: setup
	@$(BIN)/python deploy/vagrant/guests.py

.PHONY: lint-types lint-rest before-tests
lint: lint-types lint-rest

lint-types: setup
	@$(BIN)/mypy

lint-rest: setup
	@$(BIN)/ruff format --check -q .
	@$(BIN)/ruff check -q .
	@$(BIN)/lint-imports --no-logo
	@musl-gcc -std=gnu11 -Wall -Wextra -Werror -Os -c -o /dev/null weavemesh/containers/cni/shim.c
	@musl-gcc -std=gnu11 -Wall -Wextra -Werror -Os -c -o /dev/null weavemesh/mesh/guard/loader.c

# The percentage of their seeds that random tests run. `make test-all` runs all.
SEEDED := WEAVEMESH_SEEDS=$${WEAVEMESH_SEEDS:-20} $(BIN)/pytest -q
QUICK := tests/simulation tests/released tests/property tests/architecture tests/golden tests/unit
SYSTEM := tests/containers tests/e2e tests/guides tests/histories tests/kernel

# Tests wait part of the time, so there are more workers than CPUs.
WORKERS := $$(($$(nproc) * 2))
BY_FILE := $(SEEDED) -n $(WORKERS) --dist loadfile --no-loadscope-reorder

# Each worker collects all tests before it begins, so there are only enough of them to keep the CPUs busy.
BY_TEST := $(SEEDED) -n $$(($$(nproc) + 1)) --dist worksteal
QUICK_FILES := $(QUICK) tests/guides/test_coverage.py
SMOKE_FILES := $$(grep -l mark.smoke tests/e2e/*.py)

check: before-tests
	@$(BY_TEST) -m quick $(QUICK_FILES)

# The smoke tests mostly wait, so they begin first, and the quick tests run beside them.
test: before-tests
	@$(BY_TEST) -m 'quick or smoke' $(SMOKE_FILES) $(QUICK_FILES)

# Each of these steps uses only one CPU.
before-tests: setup
	@$(MAKE) --no-print-directory --jobs=3 --output-sync -o setup lint build/collected

# In a new clone, all workers would compile the same modules at the same time. One collection fills the caches for them.
# They report any error themselves.
build/collected: .venv/.made-from
	@$(SEEDED) --collect-only $(SMOKE_FILES) $(QUICK_FILES) >/dev/null 2>&1 || true
	@touch $@

.venv/.made-from: | setup

# IN selects directories.
IN := $(SYSTEM) $(QUICK)
test-system: setup-system
	@$(BY_FILE) -m 'not quick and not smoke and not long' $(call shard,$(IN))

test-long: setup-long
	@$(BY_FILE) -m long $(call shard,$(IN),ephemeral_fleet)

# In one run, the tests of a file start their shared mesh only once.
test-system-and-long: setup-long
	@$(BY_FILE) -m 'not quick and not smoke or long' $(call shard,$(IN),ephemeral_fleet)

# The 200 hosts of this test would starve the tests beside it.
test-fleet: setup
	@$(BIN)/pytest -q tests/e2e/test_ephemeral_fleet.py

# The other targets use the host's Docker and Compose 2. This one uses Debian sid's Docker and Compose 5.
DOCKER := $(wildcard $(foreach name,docker compose traefik container_ mixed_engines,$(SYSTEM:%=%/test_$(name)*.py))) tests/guides/test_containers.py
test-docker: setup-system
	@sh scripts/packages.sh mmdebstrap:mmdebstrap go:golang-go
	@WM_TEST_DOCKER=current WM_TEST_COMPOSE=5 WEAVEMESH_STRICT_SKIPS=1 $(BY_FILE) -k 'not podman' $(call shard,$(DOCKER))

# The other targets use the host's wireguard-go. This one uses Debian 12's (old), Debian 13's (current) and the image's.
WIREGUARD_GO := old current image
repeated = $(BIN)/python -m tests.all.repeated $(1) $(sort $(call shard,tests/e2e tests/kernel))
test-wireguard-go: setup-long $(if $(filter image,$(WIREGUARD_GO)),current-image)
	@for version in $(WIREGUARD_GO); do \
		tests=$$($(call repeated,$$version)) && WM_TEST_WIREGUARD_GO=$$version $(BY_FILE) $$tests || exit; done

# Unlike `make image`, this does nothing if dist/ has the image of this source.
current-image: setup
	@sh scripts/packages.sh git:git
	@$(BIN)/python -m tests.toolkit.current_image

# HOSTS selects rows and histories of the table of ordinary hosts, as `pytest -k` does.
test-hosts: setup-system
	@$(BIN)/pytest -q -n $(WORKERS) tests/hosts -k '$(HOSTS)'

# ROWS selects rows of the table of what programs do in containers, as `pytest -k` does.
test-containers: setup-long
	@$(BIN)/pytest -q tests/containers -k '$(ROWS)'

# CASES selects tests, as `pytest -k` does. The emulated machine needs a CPU to itself.
test-boot: setup
	@sh scripts/packages.sh qemu-system-x86_64:qemu-system-x86 qemu-img:qemu-utils mmdebstrap:mmdebstrap mke2fs:e2fsprogs \
		ssh:openssh-client tcpdump:tcpdump
	@$(BIN)/pytest -q tests/boot -k '$(CASES)'

test-all: setup
	@$(BIN)/python -m tests.all run $(PARTS)

test-status: setup
	@$(BIN)/python -m tests.all status $(PARTS)

test-image: setup-long
	@$(BIN)/pytest -q tests/image

COVER := test
coverage: setup
	@rm -rf build/coverage
	@WM_PROJECT='$(CURDIR)' COVERAGE_PROCESS_START='$(CURDIR)/pyproject.toml' $(MAKE) -s -o setup -o before-tests $(COVER); status=$$?; \
		$(BIN)/coverage combine -q && $(BIN)/coverage report --skip-covered --skip-empty && \
		$(BIN)/coverage html -d build/coverage/html && exit $$status

# The auditor has its own environment, so that it changes none of the pinned packages.
audit:
	@sh scripts/packages.sh
	@python3 -m venv build/audit
	@build/audit/bin/pip install -q --disable-pip-version-check --upgrade pip-audit
	@build/audit/bin/pip-audit --strict --disable-pip --require-hashes -r constraints.txt

# STEPS repeats one history. With KERNEL=1, they run in a virtual machine, on the kernel's WireGuard.
MINUTES := 10
SEED := $(WEAVEMESH_FIRST_SEED)
test-histories: setup-system
	@$(if $(KERNEL),$(BIN)/python -m tests.vm run -m 2048 -t $$((60 * $(MINUTES) + 1800)) --) \
		$(BIN)/python -m tests.histories --minutes $(MINUTES) $(if $(SEED),--seed $(SEED)) --steps '$(STEPS)'

# PLATFORMS selects tests, as `pytest -k` does. ONLY=installing runs test_installing.py, and WITHOUT leaves files out.
# With SPLIT=loadfile or worksteal, two tests run at a time, as with that `--dist` of pytest.
test-platforms: setup
	@sh scripts/packages.sh mmdebstrap:mmdebstrap git:git gpg:gnupg $(if $(PLATFORMS),,qemu-aarch64:qemu-user)
	@$(BIN)/pip install -q --disable-pip-version-check --require-hashes --no-deps -r tests/platforms/requirements.txt
	@$(BIN)/pytest -q $(SPLIT:%=-n 2 --dist %) -k '$(PLATFORMS)' \
		$(or $(ONLY:%=tests/platforms/test_%.py),$(call shard,tests/platforms,$(WITHOUT)))

test-guests: setup-system
	@$(BIN)/python -m tests.vm kernel
	@$(BIN)/pytest -q --ignore tests/vm/test_vagrantfile.py tests/vm

# Each guest needs a CPU and 2 GiB. Guests cannot write to this directory, so each would compile all modules again.
GUESTS := 2
test-kernel: setup-long
	@$(BIN)/python -m tests.vm kernel
	@$(BIN)/python -m tests.vm.downloads
	@$(BIN)/python -m compileall -q -x '/(kubernetes|mypyc?)/' weavemesh gossip ipam_crdt tests/toolkit .venv/lib
	@tests=$$($(call repeated,kernel)) && $(BIN)/python -m tests.vm.files --guests $(GUESTS) $$tests

test-kernel-smoke: setup
	@timeout 1800 $(BIN)/python -m tests.vm kernel
	@WEAVEMESH_STRICT_SKIPS=1 $(BIN)/python -m tests.vm pytest -m 1024 -t 1200 -- -q --color=no --kernel-wireguard \
		-m kernel_smoke $$(grep -l mark.kernel_smoke tests/e2e/*.py)

# Helm's code has about 75 MB, and exists only for x86-64.
test-helm: setup
	@$(BIN)/pip install -q --disable-pip-version-check --require-hashes --no-deps -r tests/helm/requirements.txt
	@$(BIN)/pytest -q tests/helm

# These need root, Debian's apt and micromamba.
test-kubernetes-smoke: setup-system current-image
	@WEAVEMESH_TEST_IMAGES=dist $(BIN)/pytest -q -m 'not long' tests/image
	@$(BIN)/python -m tests.kubernetes install
	@timeout --verbose --kill-after=30 20m $(BIN)/pytest -q -x tests/kubernetes/test_smoke.py

test-kubernetes: test-helm test-kubernetes-clusters test-kubernetes-recipe test-kubernetes-upgrade test-kubernetes-suite test-kubernetes-emulated

setup-kubernetes: setup current-image
	@sh scripts/packages.sh openssl:openssl socat:socat dnsmasq:dnsmasq-base \
		dropbear:dropbear-bin ssh:openssh-client /usr/lib/sftp-server:openssh-sftp-server \
		qemu-system-x86_64:qemu-system-x86 depmod:kmod cpio:cpio mke2fs:e2fsprogs apparmor_parser:apparmor \
		prometheus:prometheus:prometheus prometheus-node-exporter:prometheus-node-exporter:prometheus-node-exporter
	@$(BIN)/python -m tests.kubernetes install

setup-kubernetes-suite: setup
	@$(BIN)/python -c 'from tests.kubernetes.suite_build import suite_program; suite_program("e2e")'

# Most tests wait a lot, so four files run at once, each with its own cluster. The emulated node needs a CPU to itself.
test-kubernetes-clusters: setup-kubernetes
	@$(BIN)/pytest -q -n 4 --dist loadfile --no-loadscope-reorder $(call shard,tests/kubernetes,emulated network_policy_suite cloud_recipe cloud_upgrade)

# These two have four nodes with many pods, and captures that must lose no packet.
test-kubernetes-recipe: setup-kubernetes
	@$(BIN)/pytest -q tests/kubernetes/test_cloud_recipe.py

test-kubernetes-upgrade: setup-kubernetes
	@$(BIN)/pytest -q tests/kubernetes/test_cloud_upgrade.py

# The servers of Kubernetes' own suite have readiness probes of one second, which fail beside other clusters.
test-kubernetes-suite: setup-kubernetes setup-kubernetes-suite
	@$(BIN)/pytest -q tests/kubernetes/test_network_policy_suite.py

test-kubernetes-emulated: setup-kubernetes
	@$(BIN)/pytest -q tests/kubernetes/test_emulated.py

bench-kubernetes: setup image
	@$(BIN)/python -m tests.kubernetes install
	@$(BIN)/python -m tests.bench.exports
	@$(BIN)/python -m tests.bench.busy_api_server

# Coverage-guided fuzzing of everything that other hosts and containers can send.
FUZZ_S := 120
fuzz: setup
	@$(BIN)/pip install -q --disable-pip-version-check --require-hashes --no-deps -r tests/fuzz/requirements.txt
	@printf '%s\n' mesh ring handshake invitation dns | \
		xargs -P $$(nproc) -I % $(BIN)/python -m tests.fuzz.frames % $(FUZZ_S)

# Users run these targets, so they do not depend on `setup`, which installs the tools of the tests.
dist:
	@sh scripts/packages.sh gcc:gcc musl-gcc:musl-tools
	@sh deploy/release/tools.sh
	@build/tools/bin/python -m build --quiet --no-isolation
	@build/tools/bin/python -m scripts.plugin_wheel dist

deb:
	@sh scripts/packages.sh gcc:gcc musl-gcc:musl-tools
	@sh deploy/debian/build.sh dist

image:
	@sh deploy/image/build.sh

.PHONY: box test-vagrant
box: dist/weavemesh-libvirt.box deb

dist/weavemesh-libvirt.box: deploy/vagrant/box.sh
	@sh deploy/vagrant/box.sh $@

test-vagrant: setup box
	@sh scripts/packages.sh vagrant:vagrant /usr/share/doc/vagrant-libvirt:vagrant-libvirt virsh:libvirt-clients \
		libvirtd:libvirt-daemon-system dnsmasq:dnsmasq-base qemu-system-x86_64:qemu-system-x86 qemu-img:qemu-utils \
		mmdebstrap:mmdebstrap git:git
	@$(BIN)/pytest -q tests/vm/test_vagrantfile.py tests/vagrant

release:
	@sh deploy/release/build.sh

# The other tests of these files do not depend on the matrix.
test-nat: setup
	@WEAVEMESH_NAT_MATRIX=all $(BIN)/pytest -q -n $(WORKERS) -k 'each_pair_of_nats or hole_punching' \
		tests/kernel/test_nat_lab.py tests/e2e/test_nat.py

bench: setup
	@sh scripts/packages.sh mmdebstrap:mmdebstrap dnsperf:dnsperf dnsmasq:dnsmasq-base dockerd:docker.io
	@$(BIN)/python tests/bench/ipam.py
	@$(BIN)/python tests/bench/throughput.py
	@$(BIN)/python tests/bench/cni.py
	@$(BIN)/python tests/bench/policy.py 1000
	@$(BIN)/python -m tests.bench.packet_cost
	@$(BIN)/python -m tests.bench.firewall_reload
	@$(BIN)/python -m tests.bench.domains
	@$(BIN)/python -m tests.bench.dns_queries
	@$(BIN)/python -m tests.bench.dns_queries --rate 120
	@$(BIN)/python -m tests.bench.compose
	@$(BIN)/python -m tests.bench.routes traffic
	@$(BIN)/python -m tests.bench.routes failover
	@$(BIN)/python -m tests.bench.tcp_fallback
	@$(BIN)/python -m tests.bench.lossy_paths
	@$(BIN)/python -m tests.bench.idle_host
	@$(BIN)/python -m tests.bench.mesh_file
	@$(BIN)/python -m tests.bench.commands --rounds 3
	@$(BIN)/python -m tests.bench.nebula
	@$(BIN)/python -m tests.bench.growing_mesh
	@$(BIN)/python -m tests.bench.slow_agent
	@$(BIN)/python -m tests.bench.light_peers
	@$(BIN)/python -m tests.bench.busy_cluster
	@$(BIN)/python -m tests.bench.devices idle
	@$(BIN)/python -m tests.bench.other_hosts
	@$(BIN)/python -m tests.bench.map_cost
	@$(BIN)/python -m tests.bench.flows
	@$(BIN)/python -m tests.bench.counters

# This needs root, and micromamba for nginx.
POSTGRES := $(firstword $(wildcard /usr/lib/postgresql/*/bin/postgres) /usr/lib/postgresql/bin/postgres)
bench-apps: setup
	@sh scripts/packages.sh etcd:etcd-server:etcd etcdctl:etcd-client $(POSTGRES):postgresql:postgresql wrk:wrk
	@$(BIN)/python -m tests.bench.apps

# This needs root, and micromamba for Podman 5 and its DNS server.
.PHONY: bench-podman
bench-podman: setup
	@sh scripts/packages.sh iptables:iptables busybox:busybox-static
	@$(BIN)/python -m tests.bench.podman

.PHONY: bench-busy-host
bench-busy-host: setup
	@sh scripts/packages.sh mmdebstrap:mmdebstrap iptables-legacy:iptables
	@$(BIN)/python -m tests.bench.busy_host

# Benchmarks with the kernel's WireGuard, in a virtual machine.
bench-kernel: setup
	@$(BIN)/python -m tests.vm run -m 768 -- $(BIN)/python -m tests.bench.throughput
	@$(BIN)/python -m tests.vm run -m 768 -- $(BIN)/python -m tests.bench.routes throughput
	@$(BIN)/python -m tests.vm run -m 768 -- $(BIN)/python -m tests.bench.devices throughput

docs: setup
	@$(BIN)/python -m scripts.reference

.PHONY: golden
golden: setup
	@$(BIN)/python -m tests.golden

screenshots: setup
	@$(BIN)/python -m scripts.screenshots

constraints: setup
	@sh scripts/constraints.sh

clean:
	rm -rf .venv build *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
