# All targets first install what is missing. They call scripts with `sh`, because a zip file may lose their modes.
#
# make install          builds weavemesh and installs it on this host
# make demo             shows a mesh of three hosts in two clouds and a laptop, in network namespaces
# make demo-shell       the same, and keeps it up for a shell and the live map
# make demo-vm          a mesh of three virtual machines, each with its own kernel and systemd
# make test             lint, the tests that need no root, and a small mesh of real agents (a few minutes)
# make check            the part of `make test` that needs no root
# make test-system      the other tests for this machine's kernel: NATs, pods, failures, the image
# make test-histories   random histories that compare packets, `why` and `status` (MINUTES, SEED, STEPS, KERNEL=1)
# make test-long        the simulations with all their seeds, the largest ones, and the system tests that vary others
# make test-platforms   installs in each way on fresh Debian 12 and 13, and with each Python; tries a release (30 minutes)
# make test-kernel      the tests with a kernel, in virtual machines with WireGuard (1 to 2 hours; the first run builds its kernel)
# make test-kernel-smoke  a few of them in one such machine: mesh, pods, a policy, a relay, restarts
# make test-nat         agents behind all pairs of NAT types (10 minutes)
# make test-kubernetes  the manifest on real clusters (the first run also builds Kubernetes' network tests)
# make test-kubernetes-smoke  the part of it that CI runs: one cluster in two clouds (3 minutes besides the image)
# make test-vagrant     `vagrant up` with libvirt and emulated machines
# make test-helm        the Helm chart, and the expressions of the admission policy
# make bench            benchmarks; bench-kernel runs them in a virtual machine, bench-kubernetes on a cluster
# make fuzz             fuzzes frames, ring messages, handshakes and invitations (FUZZ_S: seconds for each)
# make image            builds the container image in dist/
# make dist             builds the wheel, the sdist and the wheel of the plugin for kubectl in dist/
# make deb              builds the Debian package in dist/
# make box              builds the Vagrant box and the Debian package in dist/, for the demo in deploy/vagrant
# make release          makes dist/release with all of these, for a web server (URL, KEY, VERSION, IMAGE: docs/releasing.md)
# make docs             generates docs/reference from the code
# make screenshots      takes the pictures in docs/images with Chromium
# make constraints      updates the pinned Python packages
.PHONY: install demo demo-shell demo-vm setup lint check test test-system test-platforms test-helm test-kernel test-kubernetes test-nat fuzz \
	test-kernel-smoke test-kubernetes-smoke dist deb image release docs screenshots bench bench-kernel bench-kubernetes \
	test-long test-histories constraints clean

BIN := .venv/bin

setup:
	@sh scripts/setup.sh

install:
	@sh scripts/install.sh

demo:
	@sh deploy/demo/run.sh

demo-shell:
	@sh deploy/demo/run.sh --shell

demo-vm: setup
	@$(BIN)/python deploy/vagrant/guests.py

lint: setup
	@$(BIN)/ruff format --check -q .
	@$(BIN)/ruff check -q .
	@$(BIN)/mypy
	@$(BIN)/lint-imports
	@musl-gcc -std=gnu11 -Wall -Wextra -Werror -Os -c -o /dev/null weavemesh/containers/cni/shim.c

# Tests that need no root. They run on all processors.
PURE := $(BIN)/pytest -q -n auto --dist worksteal tests/simulation tests/property tests/unit tests/architecture \
	tests/released tests/guides/test_coverage.py

check: lint
	@WEAVEMESH_SEEDS=$${WEAVEMESH_SEEDS:-20} $(PURE) -m 'not slow and not smoke'

test: check
	@$(BIN)/pytest -q -m smoke tests/e2e tests/released

# Tests with real agents wait much of the time, so three of them share two CPUs.
WORKERS := $$(($$(nproc) * 3 / 2))
SYSTEM := $(BIN)/pytest -q -n $(WORKERS) --dist loadfile tests/histories tests/kernel tests/e2e tests/guides

test-system: setup
	@WEAVEMESH_SEEDS=$${WEAVEMESH_SEEDS:-20} $(PURE) -n $(WORKERS) -m 'slow and not long'
	@$(BIN)/pytest -q tests/image
	@$(SYSTEM) -m 'not smoke and not long'

test-long: setup
	@$(PURE) -m 'not smoke'
	@$(SYSTEM) -m long

# STEPS repeats one history. With KERNEL=1, they run in a virtual machine, on the kernel's WireGuard.
MINUTES := 10
test-histories: setup
	@sh scripts/packages.sh dockerd:docker.io
	@$(if $(KERNEL),$(BIN)/python -m tests.vm run -m 2048 -t $$((60 * $(MINUTES) + 1800)) --) \
		$(BIN)/python -m tests.histories --minutes $(MINUTES) $(if $(SEED),--seed $(SEED)) --steps '$(STEPS)'

# PLATFORMS selects tests, as `pytest -k` does.
test-platforms: setup
	@sh scripts/packages.sh mmdebstrap:mmdebstrap git:git gpg:gnupg
	@$(BIN)/pip install -q --disable-pip-version-check --require-hashes --no-deps -r tests/platforms/requirements.txt
	@$(BIN)/pytest -q tests/platforms -k '$(PLATFORMS)'

# Each guest needs a CPU and 2 GiB. The tests with a browser stay out: they check only what the live map draws.
# Guests cannot write to this directory, so each would compile the source again. Nor can they download Compose.
GUESTS := 2
test-kernel: setup
	@$(BIN)/python -m tests.vm kernel
	@$(BIN)/pytest -q tests/vm
	@! command -v micromamba >/dev/null || $(BIN)/python -c 'from tests.toolkit import compose; compose.compose_program()'
	@$(BIN)/python -m compileall -q weavemesh gossip ipam_crdt tests/toolkit
	@$(BIN)/python -m tests.vm.files --guests $(GUESTS) \
		$(filter-out tests/e2e/test_ui%,$(sort $(wildcard tests/e2e/test_*.py tests/kernel/test_*.py)))

test-kernel-smoke: setup
	@timeout 1800 $(BIN)/python -m tests.vm kernel
	@$(BIN)/python -m tests.vm pytest -m 1024 -t 1200 -- -q --kernel-wireguard -m kernel_smoke tests/e2e

# Helm's code has about 75 MB, and exists only for x86-64.
test-helm: setup
	@$(BIN)/pip install -q --disable-pip-version-check --require-hashes --no-deps -r tests/helm/requirements.txt || \
		{ echo "make test-helm: skipped, because Helm's code cannot be installed here"; exit 0; }; $(BIN)/pytest -q tests/helm

# These need root, Debian's apt and micromamba.
test-kubernetes-smoke: setup image
	@$(BIN)/python -m tests.kubernetes install
	@timeout --verbose --kill-after=30 20m $(BIN)/pytest -q -x tests/kubernetes/test_smoke.py

# Most tests wait a lot, so four files run at once, each with its own cluster. The emulated node needs a CPU to itself.
test-kubernetes: setup image test-helm
	@sh scripts/packages.sh openssl:openssl socat:socat dnsmasq:dnsmasq-base \
		dropbear:dropbear-bin ssh:openssh-client /usr/lib/sftp-server:openssh-sftp-server \
		qemu-system-x86_64:qemu-system-x86 depmod:kmod cpio:cpio mke2fs:e2fsprogs apparmor_parser:apparmor
	@$(BIN)/python -m tests.kubernetes install
	@$(BIN)/pytest -q -n 4 --dist loadfile --no-loadscope-reorder --ignore tests/kubernetes/test_emulated.py \
		tests/kubernetes
	@$(BIN)/pytest -q tests/kubernetes/test_emulated.py

bench-kubernetes: setup image
	@$(BIN)/python -m tests.kubernetes install
	@$(BIN)/python -m tests.bench.kubernetes
	@$(BIN)/python -m tests.bench.kubernetes_start
	@$(BIN)/python -m tests.bench.kubernetes_policy
	@$(BIN)/python -m tests.bench.exports

# Coverage-guided fuzzing of everything that other hosts can send.
FUZZ_S := 120
fuzz: setup
	@$(BIN)/pip install -q --disable-pip-version-check --require-hashes --no-deps -r tests/fuzz/requirements.txt
	@for target in mesh ring handshake invitation; do $(BIN)/python -m tests.fuzz.frames $$target $(FUZZ_S) || exit 1; done

dist: setup
	@$(BIN)/python -m build --quiet --no-isolation
	@$(BIN)/python -m scripts.plugin_wheel dist

deb:
	@sh scripts/packages.sh gcc:gcc musl-gcc:musl-tools
	@sh deploy/debian/build.sh dist

image: setup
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

test-nat: setup
	@WEAVEMESH_NAT_MATRIX=all $(BIN)/pytest -q tests/kernel/test_nat_lab.py tests/e2e/test_nat.py

bench: setup
	@$(BIN)/python tests/bench/ipam.py
	@$(BIN)/python tests/bench/throughput.py
	@$(BIN)/python tests/bench/cni.py
	@$(BIN)/python tests/bench/policy.py 1000
	@$(BIN)/python -m tests.bench.domains
	@$(BIN)/python -m tests.bench.dns_queries
	@sh scripts/packages.sh dockerd:docker.io
	@$(BIN)/python -m tests.bench.compose
	@$(BIN)/python -m tests.bench.turnover
	@$(BIN)/python -m tests.bench.routes failover
	@$(BIN)/python -m tests.bench.tcp_fallback
	@$(BIN)/python -m tests.bench.mesh_file
	@$(BIN)/python -m tests.bench.growing_mesh
	@$(BIN)/python -m tests.bench.devices idle
	@$(BIN)/python -m tests.bench.other_hosts
	@sh scripts/packages.sh chromium:chromium chromedriver:chromium-driver
	@$(BIN)/python -m tests.bench.map_page
	@$(BIN)/python -m tests.bench.map_cost
	@sh scripts/packages.sh iperf:iperf git:git
	@$(BIN)/python -m tests.bench.multicast
	@sh scripts/packages.sh mmdebstrap:mmdebstrap git:git
	@$(BIN)/python -m tests.bench.getting_started

# Benchmarks with the kernel's WireGuard, in a virtual machine.
bench-kernel: setup
	@for program in throughput kernel_peers kernel_changes; do \
		$(BIN)/python -m tests.vm run -m 768 -- $(BIN)/python tests/bench/$$program.py || exit 1; done
	@$(BIN)/python -m tests.vm run -m 768 -- $(BIN)/python -m tests.bench.routes throughput
	@$(BIN)/python -m tests.vm run -m 768 -- $(BIN)/python -m tests.bench.devices throughput
	@sh scripts/packages.sh iperf:iperf
	@$(BIN)/python -m tests.vm run -m 768 -- $(BIN)/python -m tests.bench.multicast throughput wire

docs: setup
	@$(BIN)/python -m scripts.reference

screenshots: setup
	@$(BIN)/python -m scripts.screenshots

constraints: setup
	@sh scripts/constraints.sh

clean:
	rm -rf .venv build *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
