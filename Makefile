# One command for each thing people do here; `make` alone lists them.
# `setup` is done once and again only when the pinned versions change.

SHELL := /bin/sh
.SHELLFLAGS := -eu -c
.DEFAULT_GOAL := help

# libtorch comes from PyPI's wheel of torch, of which there is none for CPUs alone. No Python is needed when the
# programs run.
TORCH := torch==2.11.0
# What libtorch_cpu.so loads, and NCCL.
RUNTIME := nvidia-cuda-runtime==13.0.96 nvidia-cuda-cupti==13.0.85 nvidia-nccl-cu13==2.28.9
# Headers only: the NCCL shim compiles with them, on a machine without a GPU too.
HEADERS := 'nvidia-cuda-crt==13.0.*' 'nvidia-cuda-cccl==13.0.*'

# All of CUDA where a GPU answers, else the small set that a CPU needs.
WHEELS := $(shell nvidia-smi -L >/dev/null 2>&1 && echo cuda || echo cpu)
STAMP := .venv/$(WHEELS)-$(subst ==,-,$(TORCH)).stamp
TARGET := $(or $(CARGO_TARGET_DIR),target)
BUILD := cargo build --release --locked -p coordinator -p worker
TESTED := --release --locked --workspace
SKIP_SLOW := $(if $(SLOW_TESTS),,-- --skip ::slow::)
ARGS ?=
# The Python tools share the package tests/tools.
TOOLS := PYTHONDONTWRITEBYTECODE=1 PYTHONPATH="$(CURDIR)/tests"
# Packages are installed without bytecode. Python compiles only the modules that are imported, and caches them.
CACHING_TOOLS := $(TOOLS) PYTHONDONTWRITEBYTECODE=
# $(call install,VENV,ARGUMENTS) installs the packages of a test, and needs $(UV). uv is several times as fast as pip,
# which remains as the fallback for an index that only pip is configured for.
UV_VERSION := 0.13.15
UV := $(TARGET)/uv-$(UV_VERSION)/bin/uv
install = python3 -m venv --without-pip $(1) && \
    UV_HTTP_TIMEOUT=300 $(UV) pip install --quiet --system-certs --no-cache --python $(1)/bin/python $(2) || \
    { python3 -m venv $(1) && $(1)/bin/pip install --quiet --disable-pip-version-check --no-compile $(2); }
# ONNX Runtime is to report nothing about tests and benchmarks.
export ORT_DISABLE_TELEMETRY := 1

.PHONY: help
help: ## List these commands
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-12s %s\n", $$1, $$2 }' $(firstword $(MAKEFILE_LIST))

.PHONY: train
train: setup ## Set up, build, and train two workers on the built-in demo set (ARGS="..." adds flags)
	$(BUILD)
	$(TARGET)/release/coordinator --workers 2 --data demo $(ARGS)

.PHONY: build-tests
build-tests: setup
	cargo test $(TESTED) --no-run

# The tests run beside each other, and threads of OpenMP that wait take a whole processor. Many tests wait for
# processes that they started: with as many as there are processors, a third of these would be idle.
# nproc obeys OMP_NUM_THREADS. A test that cannot run here adds a line to the file SKIPPED_TESTS.
.PHONY: test
test: setup ## Build and run the tests (SLOW_TESTS=1 adds those in modules named `slow`)
	threads=$$((($$(env -u OMP_NUM_THREADS nproc) * 3 + 1) / 2)); \
	export OMP_NUM_THREADS=1 SKIPPED_TESTS="$(abspath $(TARGET))/skipped-tests"; \
	rm -f "$$SKIPPED_TESTS"; \
	if command -v cargo-nextest >/dev/null 2>&1; then \
	    cargo nextest run $(TESTED) --test-threads $$threads $(SKIP_SLOW); \
	else cargo test $(TESTED) $(SKIP_SLOW); fi; \
	if test -e "$$SKIPPED_TESTS"; then sort -u "$$SKIPPED_TESTS" >&2; fi

# The sanitizer's library must be loaded first, and libstdc++ with it so that it can intercept exceptions. libtorch
# never frees its registries.
ASAN_LIBRARIES = $(foreach library,asan stdc++,$(shell $(CXX) -print-file-name=lib$(library).so))

.PHONY: asan
asan: setup ## Run the tests of the CPU kernels under AddressSanitizer
	CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_RUNNER="env LD_PRELOAD=$(subst $() ,:,$(ASAN_LIBRARIES)) ASAN_OPTIONS=detect_leaks=0" \
	CXXFLAGS="-fsanitize=address -g1" RUSTFLAGS="-C link-arg=-Wl,--as-needed -C link-arg=-lasan" \
	    cargo test --release --locked --target-dir $(TARGET)/asan -p kernels --test it

.PHONY: simulate
simulate: ## Simulate a million random schedules of a cluster (SIMULATIONS= sets the number)
	SIMULATIONS=$(or $(SIMULATIONS),1000000) cargo test --release --locked -p coordinator-core --lib \
	    every_schedule -- --nocapture

.PHONY: chaos
chaos: setup ## Kill and stop processes at each point of a run (MINUTES=10 at random; FLAGS="--spares=1"; GPU=fake; SEED= repeats)
	cargo build $(TESTED)
	MINUTES="$(MINUTES)" SEED="$(SEED)" ONLY="$(ONLY)" FLAGS="$(FLAGS)" GPU="$(GPU)" \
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
	    $(TARGET)/release/nemesis

.PHONY: judge-test
judge-test: setup ## Plant faults in the files of a real run, and in a running system: the judge has to find them
	cargo build $(TESTED)
	$(TOOLS) python3 tests/judge/test_judge.py --programs $(TARGET)/release

# RELEASED=DIR has binaries of the released revision; without it they are built from git, once. Their results are
# cached below target/compat. ONLY= is a part of the name of a case.
.PHONY: compat
compat: setup ## Compare checkpoints and ONNX files with the last release, bit for bit (ONLY= RELEASED=)
	$(BUILD)
	$(TOOLS) python3 tests/compat/compare.py --programs $(TARGET)/release --state $(TARGET)/compat \
	    $(if $(RELEASED),--released "$(RELEASED)") $(if $(ONLY),--only "$(ONLY)")

# PART=N: one part; DRY=1: over the fake GPU; `$(CHECK)/bin/gpu-check --help` lists the others.
CHECK := $(TARGET)/gpu-check

.PHONY: gpu-check
gpu-check: gpu-check-package ## Check everything that needs a GPU (PART=1 to 5; DRY=1 over the fake GPU)
	PART="$(PART)" DRY="$(DRY)" RESULTS="$(or $(RESULTS),$(CHECK))" $(CHECK)/bin/gpu-check

# What the check runs, stripped, in one folder: a machine with a GPU needs no compiler.
.PHONY: gpu-check-package
gpu-check-package: setup
	rm -rf $(CHECK)/bin
	mkdir -p $(CHECK)/bin
	cargo build $(TESTED)
	cargo build --release --locked -p worker --example step
	cd $(TARGET)/release && cp coordinator worker gpu-check libc10d_nccl.so libfakegpu.so libfakenccl.so \
	    libfakekernels.so examples/step $(abspath $(CHECK))/bin
	for tests in 'worker parity parity' 'c10d it c10d-tests'; do \
	    set -- $$tests; \
	    built=$$(cargo test --release --locked --no-run -p $$1 --test $$2 2>&1 | tee /dev/stderr | \
	        sed -n 's/.*Executable .*(\(.*\))/\1/p'); \
	    cp "$$built" $(CHECK)/bin/$$3; \
	done
	strip --strip-unneeded $(CHECK)/bin/*

# Both come from npm and have no dependencies.
PAGE_TEST := playwright-core@1.65.1 axe-core@4.14.1
NPM := npm install --silent --no-audit --no-fund --no-save --prefix

.PHONY: page-test
page-test: setup ## Test the coordinator's page in Chromium during a real run
	@for tool in node npm $${CHROMIUM:-chromium}; do \
	    command -v "$$tool" >/dev/null 2>&1 || { \
	        echo "missing: $$tool; on Debian or Ubuntu: apt install nodejs npm chromium" >&2; exit 1; }; \
	done
	cargo build $(TESTED)
	$(NPM) $(TARGET)/page-test $(PAGE_TEST)
	PAGE_TEST_MODULES="$(abspath $(TARGET)/page-test)" \
	PAGE_TEST_SCREENSHOTS="$(abspath $(TARGET)/page-test/screenshots)" \
	COORDINATOR="$(abspath $(TARGET)/release/coordinator)" WORKER="$(abspath $(TARGET)/release/worker)" \
	    node tests/page/test.mjs

.PHONY: observability
observability: setup ## Test alerts and dashboards with a real Prometheus and real runs (PYTHON=)
	cargo build $(TESTED)
	$(TOOLS) $(or $(PYTHON),python3) tests/observability/main.py --programs $(TARGET)/release

# GRAFANA_TOKEN or GRAFANA_USER=NAME:PASSWORD is for a Grafana that admits nobody else; RUN= selects a run.
# Without GRAFANA=, the queries go to a Prometheus that scrapes a coordinator with 64 simulated workers.
.PHONY: grafana-test
grafana-test: ## Ask a Grafana for the data of each panel, with screenshots (GRAFANA=URL RUN=)
ifdef GRAFANA
	$(NPM) $(TARGET)/grafana-test $(firstword $(PAGE_TEST))
	PAGE_TEST_MODULES="$(abspath $(TARGET)/grafana-test)" $(TOOLS) python3 tests/observability/grafana.py \
	    --url $(GRAFANA) $(if $(RUN),--run $(RUN)) --screenshots $(TARGET)/grafana-test/screenshots
else
	$(MAKE) --no-print-directory setup
	cargo build $(TESTED)
	$(TOOLS) python3 tests/observability/main.py --programs $(TARGET)/release --only many_ranks
endif

.PHONY: crowd
crowd: setup ## Measure one coordinator with many simulated workers (WORKERS=64 SECONDS=20)
	cargo build $(TESTED)
	$(TARGET)/release/crowd $(or $(WORKERS),64) $(or $(SECONDS),20)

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
	$(CACHING_TOOLS) $(EXPORT)/bin/python tests/export/families.py --programs $(TARGET)/release Exports

# PYTHON= names an installation that has python/tests/requirements.txt.
PYTHON_TEST := $(TARGET)/python-test
PYTHON_STAMP := $(PYTHON_TEST)/venv/installed.stamp
# Without cached bytecode, each process that imports torch would compile it again.
WITH_PACKAGE := PYTHONDONTWRITEBYTECODE= PYTHONPATH="$(CURDIR)/python:$(CURDIR)/tests" PATH="$(abspath $(TARGET)/release):$$PATH" \
    $(or $(PYTHON),$(PYTHON_TEST)/venv/bin/python)
PYTHON_TYPED := python/finetune_rs tests/own-models tests/bench/predict.py

.PHONY: python-test
python-test: setup python-lint ## Test the Python package and execute the notebook (PYTHON=; ARGS="..." for pytest)
	cargo build $(TESTED) --bins --examples
	$(WITH_PACKAGE) -m pytest python/tests $(ARGS)

.PHONY: python-lint
python-lint: $(if $(PYTHON),,$(PYTHON_STAMP)) ## Lint and type-check the Python package (PYTHON=)
	$(WITH_PACKAGE) -m ruff check --no-cache $(PYTHON_TYPED) python/tests
	MYPYPATH=tests $(WITH_PACKAGE) -m mypy --config-file python/pyproject.toml --cache-dir $(PYTHON_TEST)/mypy $(PYTHON_TYPED)

# CI does not run this.
.PHONY: model-sweep
model-sweep: setup $(if $(PYTHON),,$(PYTHON_STAMP)) ## Export and train a model of each timm architecture (PYTHON= ARGS=)
	cargo build $(TESTED) --bins --examples
	$(WITH_PACKAGE) tests/own-models/sweep.py --programs $(TARGET)/release --state $(TARGET)/model-sweep $(ARGS)

.PHONY: bench-exported
bench-exported: setup $(if $(PYTHON),,$(PYTHON_STAMP)) ## Compare the training speed of exported models with PyTorch DDP (PYTHON= ARGS=)
	$(BUILD)
	$(WITH_PACKAGE) tests/own-models/speed.py --programs $(TARGET)/release $(ARGS)

$(UV):
	python3 -m venv $(dir $(@D))
	$(@D)/pip install --quiet --disable-pip-version-check uv==$(UV_VERSION)

$(PYTHON_STAMP): python/tests/requirements.txt | $(UV)
	$(call install,$(@D),--no-deps -r $<)
	touch $@

# An installation of PyTorch apart from .venv; PYTHON= names one that has torch and torchvision.
BENCH := $(TARGET)/bench/venv
BENCH_STAMP := $(BENCH)/installed.stamp
# DATA= LIMIT= SIZE= EPOCHS= GLOBAL_BATCH= WEIGHTS= DEVICE=cuda PRECISION=fp32 WORKERS="1 2" VARIANTS= ROUNDS= DRY=1
# RECORD=1 replaces the committed results and the chart; otherwise they go below target/.
BENCH_ARGS = --programs $(TARGET)/release \
    --results $(if $(RECORD),tests/bench/results,$(TARGET)/bench/results) \
    --chart $(if $(RECORD),docs/images/bench.png,$(TARGET)/bench/bench.png) \
    $(if $(DATA),--data "$(DATA)") $(if $(LIMIT),--limit $(LIMIT)) $(if $(SIZE),--size $(SIZE)) \
    $(if $(EPOCHS),--epochs $(EPOCHS)) $(if $(GLOBAL_BATCH),--global-batch $(GLOBAL_BATCH)) \
    $(if $(WEIGHTS),--weights "$(WEIGHTS)") $(if $(DEVICE),--device $(DEVICE)) \
    $(if $(WORKERS),--workers $(WORKERS)) $(if $(VARIANTS),--variants $(VARIANTS)) \
    $(if $(ROUNDS),--rounds $(ROUNDS)) $(if $(PRECISION),--precision $(PRECISION))

.PHONY: bench
bench: ## Compare with PyTorch and ONNX Runtime (DATA= WEIGHTS= DEVICE=cuda PRECISION=fp32; RECORD=1 keeps results; DRY=1 prints commands)
ifdef DRY
	$(TOOLS) python3 tests/bench/test.py
	$(TOOLS) python3 tests/bench/main.py $(BENCH_ARGS) --dry
else
	$(MAKE) --no-print-directory setup $(if $(PYTHON),,$(BENCH_STAMP))
	$(BUILD)
	cargo build $(TESTED) --example forward
	$(TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) tests/bench/main.py $(BENCH_ARGS)
endif

# CASES="convnext_tiny:64:16 ..." are MODEL:PIXELS:BATCH. THREADS= ROUNDS= CLOCK=cpu; PYTHON= has timm.
.PHONY: bench-step
bench-step: setup $(if $(PYTHON),,$(BENCH_STAMP)) ## Compare a training step of --convolution fused with timm (CASES= THREADS= PYTHON=)
	cargo build $(TESTED) --example step
	$(TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) tests/bench/step.py --programs $(TARGET)/release \
	    $(if $(CASES),--cases $(CASES)) $(if $(THREADS),--threads $(THREADS)) $(if $(ROUNDS),--rounds $(ROUNDS)) \
	    $(if $(CLOCK),--clock $(CLOCK))

.PHONY: bench-input
bench-input: setup $(if $(PYTHON),,$(BENCH_STAMP)) ## Compare the input pipeline with torchvision's DataLoader (PHOTOS= PYTHON= ARGS=)
	cargo build $(TESTED) --example pipeline
	$(TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) tests/bench/input_pipeline.py --programs $(TARGET)/release $(ARGS) $(PHOTOS)

# SOURCES=DIR has the repositories that tests/accuracy/sets.py names, and WEIGHTS=DIR the files NAME.safetensors.
# RUNS="--recipe auto; --model auto" are flags of the coordinator. PYTHON= has timm and scikit-learn.
# What is in target/recipes/results.jsonl is not measured again.
.PHONY: recipes
recipes: setup $(if $(PYTHON),,$(BENCH_STAMP)) ## Compare --recipe auto with a timm probe and a fine-tuning script (SOURCES= WEIGHTS= SETS= RUNS=)
	$(BUILD)
	$(if $(PYTHON),,$(BENCH)/bin/pip install --quiet --disable-pip-version-check -r tests/accuracy/requirements.txt)
	$(TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) tests/accuracy/recipes.py --programs $(TARGET)/release \
	    --sources "$(or $(SOURCES),data)" --weights "$(or $(WEIGHTS),data/weights)" --state $(TARGET)/recipes \
	    $(if $(SETS),--sets $(SETS)) $(if $(RUNS),--runs="$(RUNS)")

.PHONY: tasks
tasks: setup $(if $(PYTHON),,$(BENCH_STAMP)) ## Like `make recipes`, for multi-label and regression data (SOURCES= WEIGHTS=)
	$(BUILD)
	$(if $(PYTHON),,$(BENCH)/bin/pip install --quiet --disable-pip-version-check -r tests/accuracy/requirements.txt)
	$(TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) tests/accuracy/tasks.py --programs $(TARGET)/release \
	    --sources "$(or $(SOURCES),data)" --weights "$(or $(WEIGHTS),data/weights)" --state $(TARGET)/tasks

.PHONY: bench-duplicates
bench-duplicates: setup $(if $(PYTHON),,$(BENCH_STAMP)) ## Count missed and false duplicates (DATA="DIR ..." PYTHON=)
	$(BUILD)
	$(TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) tests/accuracy/duplicates.py --programs $(TARGET)/release $(DATA)

# CI does not run this. PYTHON= names an installation that has timm.
.PHONY: timm-test
timm-test: setup $(if $(PYTHON),,$(BENCH_STAMP)) ## Load a run of each model family in timm, and compare with predict (PYTHON=)
	$(BUILD)
	$(TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) tests/export/families.py --programs $(TARGET)/release Timm

# DATA= LIMIT= SIZE= EPOCHS= ROUNDS= PYTHON=; root sets the CPU quota of a cgroup.
.PHONY: bench-unequal
bench-unequal: setup ## Time steps of two workers, one at half speed, by --balance (DATA= PYTHON=)
	$(BUILD)
	$(TOOLS) python3 tests/bench/unequal.py --programs $(TARGET)/release $(if $(DATA),--data "$(DATA)") \
	    $(if $(LIMIT),--limit $(LIMIT)) $(if $(SIZE),--size $(SIZE)) $(if $(EPOCHS),--epochs $(EPOCHS)) \
	    $(if $(ROUNDS),--rounds $(ROUNDS)) $(if $(PYTHON),--python "$(PYTHON)")

$(BENCH_STAMP): tests/bench/requirements.txt
	.venv/bin/python -m venv $(BENCH)
	$(BENCH)/bin/pip install --quiet --disable-pip-version-check -r $<
	touch $@

.PHONY: proto
proto: ## Generate the Rust code of proto/trainer/v1/trainer.proto, as every build does
	cargo check --release --locked -p proto

.PHONY: reference
reference: setup ## Generate docs/reference from the flags, metrics and exit codes in the source
	UPDATE_REFERENCE=1 cargo test $(TESTED) --test it the_reference_is_up_to_date

CARGO_DENY := 0.19.0
# Clippy links nothing, and would compile the C++ code of torch-sys a second time.
UNLINKED := --features tch/doc-only

.PHONY: lint
lint: format-check clippy dependency-check rustdoc ## Check formatting, lints, documentation, and dependencies (with cargo-deny)

.PHONY: rustdoc
rustdoc: setup
	RUSTDOCFLAGS="-D warnings" cargo doc $(TESTED) --no-deps

.PHONY: format-check
format-check:
	cargo fmt --all --check

.PHONY: clippy
clippy: setup
	cargo clippy $(TESTED) $(UNLINKED) --all-targets -- -D warnings

.PHONY: dependency-check
dependency-check:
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

# Python that is linted and typed. Files that are older than these checks are not.
LINTED := tests/bench/inference.py tests/bench/input_pipeline.py tests/bench/regression.py tests/bench/step.py \
    deploy/wheel/backend.py deploy/dist/package/own_wheel.py tests/accuracy tests/tools tests/engine-test tests/k8s-test \
    tests/compat worker/tests/fixtures/record_families.py tests/export/families.py tests/slurm-test
# Tests that are linted only.
LINTED_TESTS := tests/deploy-check/compiler_wrapper.py tests/export/awkward.py tests/export/contract.py tests/export/tasks.py

.PHONY: deploy-check
deploy-check: setup $(UV) ## Check images, Compose file, manifests, rules and dashboards
	cargo build $(TESTED)
	$(call install,$(TARGET)/deploy-check,-r tests/deploy-check/requirements.txt)
	$(TARGET)/deploy-check/bin/ruff check --no-cache $(LINTED) $(LINTED_TESTS)
	MYPYPATH=deploy/dist/package:tests $(TARGET)/deploy-check/bin/mypy --strict --cache-dir=/dev/null $(LINTED)
	$(CACHING_TOOLS) $(TARGET)/deploy-check/bin/python tests/deploy-check

.PHONY: k8s-test
k8s-test: ## Test the manifests on a real cluster (CONTEXT=name REGISTRY=)
	@$(TOOLS) python3 tests/k8s-test/steps.py --context "$(CONTEXT)" --registry "$(REGISTRY)" \
	    --results $(TARGET)/k8s-test

# CI does not run this. ONLY= is a part of the name of a scenario.
.PHONY: slurm-test
slurm-test: setup ## Run deploy/slurm/train.sbatch on a real Slurm with two nodes, in namespaces (root, Debian; ONLY=)
	cargo build $(TESTED)
	$(TOOLS) python3 tests/slurm-test/scenarios.py --programs $(TARGET)/release --state $(TARGET)/slurm-test \
	    --only "$(ONLY)"

DIST := $(TARGET)/dist
DIST_TOOLS := $(TARGET)/dist-tools
# The oldest glibc that the coordinator is to start on is also the oldest that Rust supports.
DIST_TARGET := x86_64-unknown-linux-gnu

.PHONY: dist
dist: setup ## Package the programs for machines without a compiler, into target/dist
	python3 -m venv $(DIST_TOOLS)
	$(DIST_TOOLS)/bin/pip install --quiet --disable-pip-version-check -r deploy/dist/requirements.txt
	PATH="$(abspath $(DIST_TOOLS)/bin):$$PATH" cargo zigbuild --profile packaged --locked \
	    -p coordinator --target $(DIST_TARGET).2.17
	cargo build --profile packaged --locked -p worker
	$(DIST_TOOLS)/bin/python -B deploy/dist/package --out $(DIST) --torch .libtorch \
	    --coordinator $(TARGET)/$(DIST_TARGET)/packaged/coordinator \
	    --worker $(TARGET)/packaged/worker --nccl $(TARGET)/packaged/libc10d_nccl.so

# deploy/wheel calls this inside of pip.
WHEEL := $(TARGET)/wheel

.PHONY: wheel
wheel: setup ## Package the programs for pip and for this machine, into target/wheel
	$(BUILD)
	.venv/bin/python -B deploy/dist/package/own_wheel.py --out $(WHEEL) \
	    $(foreach program,coordinator worker,--$(program) $(TARGET)/release/$(program)) \
	    --nccl $(TARGET)/release/libc10d_nccl.so

.PHONY: dist-test
dist-test: ## Install target/dist in bare Debian systems and by pip, and train (root, debootstrap; ARGS="...")
	deploy/dist/accept $(DIST) $(TARGET)/dist-test $(ARGS)
	deploy/dist/install-test $(DIST) wheel

# WAYS="wheel" etc. selects some; source and cargo compile everything.
.PHONY: install-test
install-test: ## Install in each way that docs/installation.md names, without a checkout, and train (WAYS=)
	deploy/dist/install-test $(DIST) $(or $(WAYS),script wheel source cargo)

# ENGINE=docker, or an address as in DOCKER_HOST, takes an engine that runs already; otherwise the test
# starts its own, as root. SPEED="1 2 4": the numbers of workers to compare with the bare host.
ENGINE_TEST := $(TARGET)/engine-test

.PHONY: engine-test
engine-test: setup ## Build the images and run the compose file on a real Docker engine (ENGINE= SPEED=)
	$(BUILD)
	python3 -m venv $(ENGINE_TEST)/venv
	$(ENGINE_TEST)/venv/bin/pip install --quiet --disable-pip-version-check \
	    -r tests/engine-test/requirements.txt
	$(TOOLS) $(ENGINE_TEST)/venv/bin/python tests/engine-test --state $(ENGINE_TEST)/state \
	    --programs $(TARGET)/release $(if $(ENGINE),--engine "$(ENGINE)") $(if $(SPEED),--speed $(SPEED))

.PHONY: setup
setup: $(STAMP) .libtorch/lib ## Install the pinned libtorch into .venv (once)

.PHONY: clean
clean: ## Remove what was built; .venv and runs stay
	rm -rf $(TARGET)

# Checked only when there is something to install, so that later commands start at once.
$(STAMP): Makefile
	@fail() { echo "missing: $$1" >&2; exit 1; }; \
	command -v cargo >/dev/null 2>&1 || \
	    fail "cargo; install Rust from https://rustup.rs"; \
	set -- $${CXX:-c++}; \
	command -v "$$1" >/dev/null 2>&1 || \
	    fail "a C++ compiler ($$1); on Debian or Ubuntu: apt install g++"; \
	for python in python3 python3.14 python3.13 python3.12 python3.11 python3.10 none; do \
	    test "$$python" != none || \
	        fail "Python 3.10 to 3.14 with venv; on Debian or Ubuntu: apt install python3 python3-venv"; \
	    if "$$python" -c 'import sys, venv, ensurepip; sys.exit(not (3, 10) <= sys.version_info[:2] <= (3, 14))' \
	        >/dev/null 2>&1; then break; fi; \
	done; \
	if ! test -x .venv/bin/pip; then \
	    echo "making .venv with $$python"; \
	    "$$python" -m venv .venv; \
	fi
	if test $(WHEELS) = cuda; then \
	    .venv/bin/pip install --disable-pip-version-check --no-compile $(TORCH); \
	    .venv/bin/pip install --disable-pip-version-check --no-compile --no-deps $(HEADERS); \
	else \
	    .venv/bin/pip install --disable-pip-version-check --no-compile --no-deps $(TORCH) $(RUNTIME) $(HEADERS); \
	fi
	touch $@

# .cargo/config.toml and the binaries' run path lead here. The wheel's folder is older than the
# stamp, so only its absence counts.
.libtorch/lib: | $(STAMP)
	for torch in .venv/lib/python3.*/site-packages/torch; do ln -sfn "$$torch" .libtorch; done
	test -e $@
