# The checks and test suites beyond `make test`. The Makefile includes this file.

##@ Linters

CARGO_DENY := 0.19.0
# Clippy links nothing, and would compile the C++ code of torch-sys a second time.
UNLINKED := --features tch/doc-only

.PHONY: rustdoc
rustdoc: setup
	RUSTDOCFLAGS="-D warnings" cargo doc $(TESTED) --no-deps

.PHONY: format-check
format-check:
	cargo fmt --all --check

.PHONY: clippy
clippy: setup
	cargo clippy $(TESTED) $(UNLINKED) --all-targets -- -D warnings

# The tests build the whole workspace, for which Cargo can find versions even if it finds none for `make train`.
.PHONY: dependency-check
dependency-check:
	cargo tree --locked --depth 0 -p coordinator -p worker
	@PATH="$(abspath $(TARGET)/tools/bin):$$PATH"; \
	if ! command -v cargo-deny >/dev/null 2>&1; then \
	    echo "SKIPPED: licences, sources and advisories of dependencies: cargo-deny is not installed" \
	        "(make cargo-deny)" >&2; \
	    test -z "$${CI:-}"; \
	elif cargo deny fetch db; then \
	    cargo deny check; \
	else \
	    cargo deny check bans licenses sources; \
	    echo "SKIPPED: advisories: the RustSec database cannot be downloaded here" >&2; \
	fi

.PHONY: cargo-deny
cargo-deny: ## Install cargo-deny below target/, unless it is installed already
	if command -v cargo-deny || test -x $(TARGET)/tools/bin/cargo-deny; then :; \
	elif command -v micromamba; then \
	    micromamba create --yes --quiet --prefix $(TARGET)/tools --channel conda-forge cargo-deny=$(CARGO_DENY); \
	else cargo install --debug --locked --root $(TARGET)/tools cargo-deny@$(CARGO_DENY); fi

PYTHON_TYPED := python/finetune_rs python/tools benchmarks/own-models benchmarks/speed/interfaces.py \
    benchmarks/speed/interface_peers.py benchmarks/input_checks.py benchmarks/page.py

.PHONY: python-lint
python-lint: $(if $(PYTHON),,$(PYTHON_STAMP)) ## Lint and type-check the Python package (PYTHON=)
	$(WITH_PACKAGE) -m ruff check --no-cache $(PYTHON_TYPED) python/tests
	$(WITH_PACKAGE) -m ruff format --no-cache --check python
	MYPYPATH=tests $(WITH_PACKAGE) -m mypy --config-file python/pyproject.toml --cache-dir $(PYTHON_TEST)/mypy $(PYTHON_TYPED)

##@ Tests of results

AARCH64 := aarch64-unknown-linux-gnu
AARCH64_SITE := $(abspath $(TARGET))/aarch64-libtorch
AARCH64_STAMP := $(AARCH64_SITE)/$(PINS_SUM).stamp

# CI does not run this. It needs Debian's g++-aarch64-linux-gnu and qemu-user, `rustup target add $(AARCH64)`, and
# Linux 6.7, from which a user namespace has its own binfmt_misc.
.PHONY: aarch64-test
aarch64-test: setup $(AARCH64_STAMP) ## Cross-compile for aarch64, then train and resume a run from x86-64 under qemu
	$(BUILD)
	LIBTORCH=$(AARCH64_SITE)/torch CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc \
	    $(BUILD) --target $(AARCH64)
	$(TOOLS) unshare --map-root-user --mount python3 tests/aarch64.py \
	    --native $(TARGET)/release/coordinator --emulated $(TARGET)/$(AARCH64)/release/coordinator

$(AARCH64_STAMP): | $(STAMP)
	rm -rf $(@D)
	.venv/bin/pip install --quiet --disable-pip-version-check --no-compile --no-deps --target $(@D) \
	    $(addprefix --platform=,$(sort $(shell grep -o 'manylinux[0-9_]*aarch64' $(PINS)))) \
	    --python-version $(WHEEL_PYTHON) --ignore-requires-python $(PACKAGES_cpu) $(HEADERS)
	touch $@

# The sanitizer's library must be loaded first, and libstdc++ with it so that it can intercept exceptions. libtorch
# never frees its registries.
ASAN_LIBRARIES = $(foreach library,asan stdc++,$(shell $(CXX) -print-file-name=lib$(library).so))

.PHONY: asan
asan: setup ## Run the tests of the CPU kernels with their C++ code under AddressSanitizer
	CARGO_TARGET_$(shell echo $(ARCH) | tr a-z A-Z)_UNKNOWN_LINUX_GNU_RUNNER="env LD_PRELOAD=$(subst $() ,:,$(ASAN_LIBRARIES)) ASAN_OPTIONS=detect_leaks=0" \
	CXXFLAGS="-fsanitize=address -g1" RUSTFLAGS="-C link-arg=-Wl,--as-needed -C link-arg=-lasan" \
	    cargo test --release --locked --target-dir $(TARGET)/asan -p kernels --test it

# The corpus starts with the architecture of a small model, and grows from run to run.
FUZZ := $(abspath $(TARGET))/fuzz

.PHONY: fuzz
fuzz: ## Fuzz the reader of model files with cargo-fuzz (MINUTES=10)
	mkdir -p $(FUZZ)/corpus
	PYTHONPATH=python python3 -B -c 'import sys, finetune_rs.models as m; print(m.metadata(sys.argv[1])["architecture"])' \
	    benchmarks/own-models/residual.safetensors > $(FUZZ)/corpus/residual.json
	cargo fuzz run --sanitizer none --fuzz-dir crates/models/fuzz --target-dir $(FUZZ) graph $(FUZZ)/corpus -- \
	    -max_total_time=$$((60 * $(or $(MINUTES),10))) -print_final_stats=1

# The set of wheels for CPUs lacks NVRTC, which needs no GPU to compile.
NVRTC := $(TARGET)/nvrtc-$(PINS_SUM)

.PHONY: kernel-check
kernel-check: export RUSTC_WRAPPER ?= $(CURDIR)/tests/rustc-wrapper
kernel-check: setup ## Compile the GPU kernels for every supported architecture
	test -d $(NVRTC) || .venv/bin/pip install --quiet --disable-pip-version-check --no-deps --target $(NVRTC) \
	    $(call pinned,nvidia_cuda_nvrtc)
	LD_LIBRARY_PATH="$(abspath $(NVRTC))/nvidia/cu13/lib" cargo test $(TESTED) --test nvrtc -- --ignored

# PART=N: one part; DRY=1: over the fake GPU; `$(CHECK)/bin/gpu-check --help` lists the others.
CHECK := $(TARGET)/gpu-check

.PHONY: gpu-check
gpu-check: gpu-check-package ## Check everything that needs a GPU (PART=1 to 5; DRY=1 over the fake GPU)
	C10D_CUDA_KERNELS=1 PART="$(PART)" DRY="$(DRY)" RESULTS="$(or $(RESULTS),$(CHECK))" $(CHECK)/bin/gpu-check

.PHONY: gpu-check-package
gpu-check-package: setup
	$(MAKE) --no-print-directory gpu-check-programs

# What the check runs, stripped, in one folder: a machine with a GPU needs no compiler. Selecting packages instead of
# targets would change the features of dependencies, and compile them again.
.PHONY: gpu-check-programs
gpu-check-programs:
	rm -rf $(CHECK)/bin
	mkdir -p $(CHECK)/bin
	cargo build $(TESTED) --bin coordinator --bin worker --bin gpu-check --example step --test parity --test collectives \
	    --test kernels --message-format=json-render-diagnostics > $(CHECK)/built.json
	cd $(TARGET)/release && cp coordinator worker gpu-check libc10d_nccl.so libfake*.so examples/step $(abspath $(CHECK))/bin
	for tests in parity:parity collectives:c10d-tests kernels:kernel-tests; do \
	    cp "$$(sed -n "s|.*\"executable\":\"\([^\"]*/$${tests%:*}-[0-9a-f]*\)\".*|\1|p" $(CHECK)/built.json)" \
	        $(CHECK)/bin/$${tests#*:}; \
	done
	strip --strip-unneeded $(CHECK)/bin/*

##@ Tests of fault tolerance

.PHONY: simulate
simulate: ## Simulate a million random schedules of a cluster (SIMULATIONS= sets the number)
	SIMULATIONS=$(or $(SIMULATIONS),1000000) cargo test --release --locked -p coordinator-core --test simulation \
	    --config profile.release.package.coordinator-core.opt-level=3 every_schedule -- --nocapture

.PHONY: chaos
chaos: setup ## Kill and stop processes at each point of a run (MINUTES=10 at random; FLAGS="--spares=1"; GPU=fake; SEED= repeats)
	cargo build $(TESTED)
	MINUTES="$(MINUTES)" SEED="$(SEED)" ONLY="$(ONLY)" FLAGS="$(FLAGS)" GPU="$(GPU)" RESULT="$(RESULT)" \
	    $(TARGET)/release/chaos

# It stops and cuts off processes, fills disks, and sets clocks: all in namespaces of its own.
.PHONY: nemesis
nemesis: setup ## Judge runs under random faults of every kind, on hosts that are namespaces (root; MINUTES=10 SEED= ONLY= FLAGS= TOLERANCE=)
	@test "$$(id -u)" = 0 || { echo "missing: root, for network and mount namespaces" >&2; exit 1; }; \
	for tool in ip tc unshare nsenter cc; do \
	    command -v "$$tool" >/dev/null 2>&1 || { \
	        echo "missing: $$tool; on Debian or Ubuntu: apt install iproute2 util-linux gcc" >&2; exit 1; }; \
	done
	cargo build $(TESTED)
	MINUTES="$(MINUTES)" SEED="$(SEED)" ONLY="$(ONLY)" FLAGS="$(FLAGS)" TOLERANCE="$(TOLERANCE)" \
	    $(TARGET)/release/chaos nemesis

.PHONY: random-jobs
random-jobs: setup ## Run whole jobs that are drawn at random (root; JOBS=40 SEED= PARALLEL= BINARIES=)
	cargo build $(TESTED)
	JOBS="$(JOBS)" SEED="$(SEED)" PARALLEL="$(PARALLEL)" BINARIES="$(BINARIES)" $(TARGET)/release/chaos random-jobs

.PHONY: judge-test
judge-test: setup ## Plant faults in the files of a real run, and in a running system: the judge has to find them
	cargo build $(TESTED)
	$(TOOLS) python3 tests/judge/test_judge.py --programs $(TARGET)/release

# $(call conda,FOLDER,PACKAGE,VARIABLE) installs a package from conda-forge below target/.
conda = if conda=$$(command -v micromamba || command -v conda); then \
        "$$conda" create --yes --quiet --prefix $(abspath $(TARGET))/$(1) --override-channels --channel conda-forge $(2); \
    else echo "missing: $(1); install it, micromamba or conda, or name its program with $(3)=" >&2; exit 1; fi

STORES := seaweedfs minio azurite
STORE := seaweedfs
WEED ?= $(or $(shell command -v weed),$(abspath $(TARGET))/seaweedfs/bin/weed)
MINIO ?= $(abspath $(TARGET))/minio/bin/minio
AZURITE ?= $(abspath $(TARGET))/azurite/bin/azurite-blob

.PHONY: $(STORES)
seaweedfs:
	@test -x "$(WEED)" || $(call conda,seaweedfs,seaweedfs=4.18,WEED)

minio:
	@test -x "$(MINIO)" || $(call conda,minio,minio-server=2025.01.20.14.49.07,MINIO)

azurite: node
	@test -x "$(AZURITE)" || $(NPM) $(TARGET)/azurite --global --ignore-scripts azurite@3.38.0

# ONLY= has parts of the names of classes or tests.
.PHONY: bucket-test
bucket-test: setup $(STORE) $(if $(PYTHON),,$(PYTHON_STAMP)) ## Lose machines and requests of runs in a real store (STORE=seaweedfs, minio or azurite; ONLY= KILLS=20 OUTAGE=120 SEED=)
	cargo build $(TESTED)
	STORE=$(STORE) WEED="$(WEED)" MINIO="$(MINIO)" AZURITE="$(AZURITE)" KILLS="$(KILLS)" OUTAGE="$(OUTAGE)" SEED="$(SEED)" \
	    PACKAGE_PYTHON="$(abspath $(or $(PYTHON),$(PYTHON_TEST)/venv/bin/python))" \
	    $(TOOLS) python3 tests/bucket/side_by_side.py --programs $(TARGET)/release $(ONLY)

# Without strace and these weights, two scenarios would be skipped.
.PHONY: bucket-full-test
bucket-full-test: setup $(STORES) ## Run every scenario of bucket-test against each store
	@command -v strace >/dev/null 2>&1 || { echo "missing: strace; on Debian or Ubuntu: apt install strace" >&2; exit 1; }
	cargo build $(TESTED)
	$(TARGET)/release/coordinator fetch weights --model mobilenetv3_large_100 --data-dir data
	code=0; for store in $(STORES); do $(MAKE) --no-print-directory bucket-test STORE=$$store ONLY= || code=1; done; exit $$code

.PHONY: bucket-short-test
bucket-short-test:
	$(MAKE) --no-print-directory bucket-test ONLY=Short

##@ Tests of monitoring

# Both come from npm and have no dependencies. From 1.65 on, Playwright sends a command that Firefox ESR 153 lacks.
PAGE_TEST := playwright-core@1.64.1 axe-core@4.14.2
NPM := npm install --silent --no-audit --no-fund --no-save --prefix

.PHONY: node
node:
	@node --eval 'process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)' 2>/dev/null || { \
	    echo "missing: Node.js 26 or newer, with npm; install it from https://nodejs.org or conda-forge" >&2; exit 1; }

.PHONY: page-test
page-test: setup node ## Test the live page, the report and the review page in Chromium and Firefox with real runs
	@for tool in python3 $${CHROMIUM:-chromium} $${FIREFOX:-firefox-esr}; do \
	    command -v "$$tool" >/dev/null 2>&1 || { \
	        echo "missing: $$tool; on Debian: apt install python3 chromium firefox-esr" >&2; exit 1; }; \
	done
	cargo build $(TESTED)
	$(NPM) $(TARGET)/page-test $(PAGE_TEST)
	export PAGE_TEST_MODULES="$(abspath $(TARGET)/page-test)" \
	PAGE_TEST_SCREENSHOTS="$(abspath $(TARGET)/page-test/screenshots)" \
	COORDINATOR="$(abspath $(TARGET)/release/coordinator)" WORKER="$(abspath $(TARGET)/release/worker)"; \
	node tests/observability/page/test.mjs; \
	node tests/observability/page/stages.mjs; \
	node tests/observability/page/review.mjs

.PHONY: observability
observability: setup ## Test alerts and dashboards with a real Prometheus and real runs (PYTHON=)
	cargo build $(TESTED)
	$(TOOLS) $(or $(PYTHON),python3) tests/observability/main.py --programs $(TARGET)/release

# GRAFANA_TOKEN or GRAFANA_USER=NAME:PASSWORD is for a Grafana that admits nobody else; RUN= selects a run.
# Without GRAFANA=, the queries go to a Prometheus that scrapes a coordinator with 64 simulated workers.
.PHONY: grafana-test
grafana-test: $(if $(GRAFANA),node) ## Ask a Grafana for the data of each panel, with screenshots (GRAFANA=URL RUN=)
ifdef GRAFANA
	$(NPM) $(TARGET)/grafana-test $(firstword $(PAGE_TEST))
	PAGE_TEST_MODULES="$(abspath $(TARGET)/grafana-test)" $(TOOLS) python3 tests/observability/grafana.py \
	    --url $(GRAFANA) $(if $(RUN),--run $(RUN)) --screenshots $(TARGET)/grafana-test/screenshots
else
	$(MAKE) --no-print-directory setup
	cargo build $(TESTED)
	$(TOOLS) python3 tests/observability/main.py --programs $(TARGET)/release --only many_ranks
endif

##@ Tests of exported models

EXPORT := $(TARGET)/export-test/venv
# Models also run in a browser, where there is one.
BROWSER_TEST := $(firstword $(PAGE_TEST)) onnxruntime-web@1.31.1

.PHONY: export-test
export-test: setup $(UV) ## Check exported models with onnx and onnxruntime, also those of a real run
	cargo build $(TESTED)
	$(call install,$(EXPORT),-r tests/export/requirements.txt)
	@if command -v node >/dev/null && command -v npm >/dev/null && command -v $${CHROMIUM:-chromium} >/dev/null; then \
	    $(NPM) $(TARGET)/export-test $(BROWSER_TEST); \
	    export PAGE_TEST_MODULES="$(abspath $(TARGET)/export-test)"; \
	fi; \
	$(CACHING_TOOLS) $(EXPORT)/bin/python tests/export/main.py --programs $(TARGET)/release && \
	$(CACHING_TOOLS) $(EXPORT)/bin/python tests/export/families.py --programs $(TARGET)/release Exports RectangleExports

LITERT := $(abspath $(TARGET))/litert-test/venv

# CI does not run this, because the converter needs Python 3.12 as python3.
.PHONY: litert-test
litert-test: setup $(UV) ## Convert a run of each model family to LiteRT, and compare with predict
	cargo build $(TESTED)
	$(call install,$(LITERT),onnx2tf==2.6.9 pillow==13.1.0 safetensors==0.8.0)
	PATH="$(LITERT)/bin:$$PATH" $(CACHING_TOOLS) python tests/export/families.py --programs $(TARGET)/release LiteRT

# CI does not run this. PYTHON= names an installation that has timm.
.PHONY: timm-test
timm-test: setup $(if $(PYTHON),,$(BENCH_STAMP)) ## Load a run of each model family in timm, and compare with predict (PYTHON=)
	$(BUILD)
	$(TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) tests/export/families.py --programs $(TARGET)/release Timm

INTEGRATIONS := $(TARGET)/integrations/venv

# CI does not run this. PYTHON= names an installation that has tests/integrations/requirements.txt.
.PHONY: integrations-test
integrations-test: setup $(if $(PYTHON),,$(UV)) ## Test with the real MLflow, Weights & Biases, TensorBoard, transformers and CUDA download (PYTHON=)
	@for tool in ssh rsync; do \
	    command -v "$$tool" >/dev/null 2>&1 || { \
	        echo "missing: $$tool; on Debian or Ubuntu: apt install openssh-client rsync" >&2; exit 1; }; \
	done
	cargo build $(TESTED) --bins
	$(if $(PYTHON),,$(call install,$(INTEGRATIONS),-r tests/integrations/requirements.txt))
	PYTHONPATH="$(CURDIR)/python:$(CURDIR)/tests" PATH="$(abspath $(TARGET)/release):$$PATH" \
	    $(or $(PYTHON),$(INTEGRATIONS)/bin/python) -m pytest -p no:cacheprovider tests/integrations

##@ Tests of deployments

# Python that is linted and typed. Files that are older than these checks are not.
LINTED := benchmarks/speed/inference.py benchmarks/speed/input_pipeline.py benchmarks/speed/regression.py \
    benchmarks/speed/network.py benchmarks/speed/scaling.py benchmarks/speed/scaling_ddp.py \
    benchmarks/speed/step.py deploy/wheel/backend.py deploy/dist/package/own_wheel.py benchmarks/accuracy tests/tools \
    tests/deploy/engine tests/deploy/k8s worker/tests/fixtures/record_families.py \
    benchmarks/speed/host.py benchmarks/speed/host_peers.py worker/data/tests/fixtures/record_warp.py \
    tests/export/families.py tests/deploy/slurm deploy/dist/package/libtorch.py tests/aarch64.py benchmarks/gpu
# Tests that are linted only.
LINTED_TESTS := tests/deploy/check/compiler_wrapper.py tests/export/awkward.py tests/export/contract.py \
    tests/export/tasks.py tests/bucket tests/deploy/study.py tests/deploy/fine_tuning.py docs/examples \
    tests/integrations/test_commands.py
# Ruff would take the folder that `make train` creates for the module benchmarks/accuracy/runs.py, and move its import.
IMPORT_ORDER := --config 'lint.isort.known-third-party=["runs"]'

.PHONY: deploy-check
deploy-check: setup $(UV) ## Check images, Compose file, manifests, rules and dashboards
	cargo build $(TESTED)
	$(call install,$(TARGET)/deploy-check,-r tests/deploy/check/requirements.txt)
	$(TARGET)/deploy-check/bin/ruff check --no-cache $(IMPORT_ORDER) $(LINTED) $(LINTED_TESTS)
	MYPYPATH=deploy/dist/package:tests $(TARGET)/deploy-check/bin/mypy --strict --cache-dir=/dev/null $(LINTED)
	$(CACHING_TOOLS) $(TARGET)/deploy-check/bin/python tests/deploy/check

.PHONY: k8s-test
k8s-test: ## Test the manifests on a real cluster (CONTEXT=name REGISTRY=)
	@$(TOOLS) python3 tests/deploy/k8s/steps.py --context "$(CONTEXT)" --registry "$(REGISTRY)" \
	    --results $(TARGET)/k8s-test

# CI does not run this. ONLY= is a part of the name of a scenario.
.PHONY: slurm-test
slurm-test: setup ## Run deploy/slurm/train.sbatch on a real Slurm with two nodes, in namespaces (root, Debian; ONLY=)
	cargo build $(TESTED)
	$(TOOLS) python3 tests/deploy/slurm/scenarios.py --programs $(TARGET)/release --state $(TARGET)/slurm-test \
	    --only "$(ONLY)"

# ENGINE=docker, or an address as in DOCKER_HOST, takes an engine that runs already; otherwise the test
# starts its own, as root. SPEED="1 2 4": the numbers of workers to compare with the bare host.
ENGINE_TEST := $(TARGET)/engine-test

.PHONY: engine-test
engine-test: setup ## Build the images and run the compose file on a real Docker engine (ENGINE= SPEED=)
	$(BUILD)
	python3 -m venv $(ENGINE_TEST)/venv
	$(ENGINE_TEST)/venv/bin/pip install --quiet --disable-pip-version-check \
	    -r tests/deploy/engine/requirements.txt
	$(TOOLS) $(ENGINE_TEST)/venv/bin/python tests/deploy/engine --state $(ENGINE_TEST)/state \
	    --programs $(TARGET)/release $(if $(ENGINE),--engine "$(ENGINE)") $(if $(SPEED),--speed $(SPEED))
