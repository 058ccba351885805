# One command for each thing people do here; `make` alone lists them.
# `setup` is done once and again only when the pinned versions change.

SHELL := /bin/sh
.SHELLFLAGS := -eu -c
.DEFAULT_GOAL := help

# libtorch comes from PyPI's wheel of torch, of which there is none for CPUs alone. No Python is needed when the
# programs run.
PINS := worker/libtorch.toml
# The versions are the same for both architectures, and pip takes the wheels for this machine.
pinned = $(shell sed -n '/^\[aarch64]/q; s/^file = "\($(1)\)-\([^-]*\)-.*/\1==\2/p' $(PINS))
# What libtorch_cpu.so loads, and NCCL.
PACKAGES_cpu := $(foreach name,torch nvidia_cuda_runtime nvidia_cuda_cupti nvidia_nccl_cu13,$(call pinned,$(name)))
PACKAGES_cuda := $(call pinned,[^-]*)
# Headers only: the NCCL shim compiles with them, on a machine without a GPU too.
HEADERS := 'nvidia-cuda-crt==13.2.*' 'nvidia-cuda-cccl==13.2.*'
# Only the C++ libraries of torch are used, so any Python may install the wheel that was made for this one.
WHEEL_PYTHON := $(shell sed -n 's/^file = "torch-[^-]*-cp\([0-9]*\)-.*/\1/p' $(PINS) | sort -u)

# All of CUDA where a GPU answers, else the small set that a CPU needs.
WHEELS := $(shell nvidia-smi -L >/dev/null 2>&1 && echo cuda || echo cpu)
SITE := .venv/libtorch
PINS_SUM := $(firstword $(shell echo $(PACKAGES_cuda) $(HEADERS) | cksum))
STAMP := $(SITE)/$(WHEELS)-$(PINS_SUM).stamp
ARCH := $(shell uname -m)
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
UV_VERSION := 0.14.1
UV := $(TARGET)/uv-$(UV_VERSION)/bin/uv
install = python3 -m venv --without-pip $(1) && \
    UV_HTTP_TIMEOUT=300 $(UV) pip install --quiet --system-certs --no-cache --python $(1)/bin/python $(2) || \
    { python3 -m venv $(1) && $(1)/bin/pip install --quiet --disable-pip-version-check --no-compile $(2); }
# ONNX Runtime is to report nothing about tests and benchmarks.
export ORT_DISABLE_TELEMETRY := 1

# PYTHON= names an installation that has python/tests/requirements.txt.
PYTHON_TEST := $(TARGET)/python-test
PYTHON_STAMP := $(PYTHON_TEST)/venv/installed.stamp
# Without cached bytecode, each process that imports torch would compile it again.
WITH_PACKAGE := PYTHONDONTWRITEBYTECODE= PYTHONPATH="$(CURDIR)/python:$(CURDIR)/tests" PATH="$(abspath $(TARGET)/release):$$PATH" \
    $(or $(PYTHON),$(PYTHON_TEST)/venv/bin/python)

# An installation of PyTorch apart from .venv; PYTHON= names one that has torch and torchvision.
BENCH := $(TARGET)/bench/venv
BENCH_STAMP := $(BENCH)/installed.stamp

##@ Everyday commands

.PHONY: help
help: ## List these commands
	@awk -F ':.*## ' '/^##@ / { printf "%s%s:\n", groups++ ? "\n" : "", substr($$0, 5) } \
	    /^[a-z0-9-]+:.*## / { printf "  make %-16s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: setup
setup: $(STAMP) .libtorch/lib ## Install the pinned libtorch into .venv (once)

.PHONY: train
train: setup ## Set up, build, and train two workers on the built-in demo set (ARGS="..." adds flags)
	$(BUILD)
	$(TARGET)/release/coordinator --workers 2 --data demo $(ARGS)

# A wrapper of your own, such as sccache, takes precedence.
build-tests test reference: export RUSTC_WRAPPER ?= $(CURDIR)/tests/rustc-wrapper
# Huge pages avoid most page faults in the many processes that load libtorch.
test release-check: export GLIBC_TUNABLES ?= glibc.malloc.hugetlb=1:glibc.malloc.top_pad=4194304
# Some tests start workers with several threads, which would otherwise spin while they wait for each other.
test: export GOMP_SPINCOUNT ?= 0
# A worker configures malloc like this, so that large tensors cause no new page faults. A test's thread cannot.
KEEP_FREED_MEMORY := MALLOC_ARENA_MAX=1 MALLOC_MMAP_MAX_=0 MALLOC_TRIM_THRESHOLD_=2000000000

.PHONY: build-tests
build-tests: setup
	cargo test $(TESTED) --no-run

# nextest starts a process for each test, and most unit tests take less time than loading libtorch does. So it runs only
# the integration tests. The others run one at a time, so that none changes libtorch's settings during another.
# The runner kills a binary that hangs, unless you configure a runner of your own.
UNIT_TESTS := RUST_TEST_THREADS=1 cargo test $(TESTED) --exclude integration-tests \
    --config 'target."cfg(unix)".runner = "timeout --foreground --verbose --signal=KILL 30m"'
INTEGRATION_TESTS := cargo nextest run $(TESTED) --filterset 'package(integration-tests)'

# The integration tests run beside each other, and threads of OpenMP that wait take a whole processor. Many tests wait
# for processes that they started: with as many as there are processors, a third of these would be idle.
# The unit tests take one processor, so they run beside them, and are printed last.
# nproc obeys OMP_NUM_THREADS. A test that cannot run here adds a line to the file SKIPPED_TESTS.
.PHONY: test
test: setup ## Build and run the tests (SLOW_TESTS=1 adds those in modules named `slow`)
	threads=$$((($$(env -u OMP_NUM_THREADS nproc) * 3 + 1) / 2)); \
	export OMP_NUM_THREADS=1 SKIPPED_TESTS="$(abspath $(TARGET))/skipped-tests"; \
	rm -f "$$SKIPPED_TESTS"; \
	code=0; \
	if command -v cargo-nextest >/dev/null 2>&1; then \
	    cargo test $(TESTED) --no-run; \
	    env --default-signal=INT $(KEEP_FREED_MEMORY) $(UNIT_TESTS) --no-fail-fast $(SKIP_SLOW) \
	        > $(TARGET)/unit-tests.log 2>&1 & \
	    $(INTEGRATION_TESTS) --test-threads $$threads $(SKIP_SLOW) || code=$$?; \
	    wait $$! || code=$$?; \
	    cat $(TARGET)/unit-tests.log; \
	else cargo test $(TESTED) $(SKIP_SLOW); fi; \
	if test -e "$$SKIPPED_TESTS"; then sort -u "$$SKIPPED_TESTS" >&2; fi; \
	exit $$code

# The tests of a file share their fixtures, so one process runs them all. `ARGS=-n0` uses a single process.
PYTEST_WORKERS := --numprocesses=auto --maxprocesses=4 --dist=loadfile

.PHONY: python-test
python-test: setup python-lint ## Test the Python package and execute the notebook (PYTHON=; ARGS="..." for pytest)
	cargo build $(TESTED) --bins --examples
	$(WITH_PACKAGE) -m pytest python/tests $(PYTEST_WORKERS) $(ARGS)

.PHONY: lint
lint: format-check clippy dependency-check rustdoc ## Check formatting, lints, documentation, and dependencies (with cargo-deny)

.PHONY: proto
proto: ## Generate the Rust code of proto/trainer/v1/trainer.proto, as every build does
	cargo check --release --locked -p proto

.PHONY: reference
reference: setup ## Generate docs/reference from the flags, metrics and exit codes in the source
	UPDATE_REFERENCE=1 cargo test $(TESTED) --test it the_reference_is_up_to_date

DOCS := $(TARGET)/docs/venv
DOCS_STAMP := $(DOCS)/installed.stamp

.PHONY: docs
docs: $(DOCS_STAMP) ## Build the manual as a site in target/site; a broken link is an error
	$(DOCS)/bin/python docs/build.py $(TARGET)/site

# It also needs Chromium. ARGS=--resume continues after a failure.
.PHONY: examples
examples: setup $(if $(PYTHON),,$(PYTHON_STAMP) $(UV)) ## Generate the transcripts, pictures and notebook outputs of the manual from real runs (PYTHON= ARGS=)
	$(BUILD)
	$(if $(PYTHON),,$(call install,$(PYTHON_TEST)/venv,-r docs/examples/requirements.txt))
	$(TARGET)/release/coordinator fetch caltech101 --data-dir data
	$(TARGET)/release/coordinator fetch weights --model auto --data-dir data
	$(WITH_PACKAGE) docs/examples --programs $(TARGET)/release --state $(TARGET)/examples $(STORE_RESULT) $(ARGS)

.PHONY: bench-notebook
bench-notebook: setup $(if $(PYTHON),,$(PYTHON_STAMP) $(UV)) ## Run the README's job on all of Caltech101, for its transcript and picture (PYTHON=)
	$(BUILD)
	$(if $(PYTHON),,$(call install,$(PYTHON_TEST)/venv,-r docs/examples/requirements.txt))
	$(TARGET)/release/coordinator fetch caltech101 --data-dir data
	$(TARGET)/release/coordinator fetch weights --model resnet18 --data-dir data
	$(WITH_PACKAGE) docs/examples/mission.py --programs $(TARGET)/release --state $(TARGET)/mission $(STORE_RESULT)

# A retry can hide a race, and the release profile lets integers wrap around. NEXTEST_RETRIES takes precedence over
# .config/nextest.toml. Without the wrapper of .ci/run, Cargo would compile the workspace again for the buckets.
# asan has a build of its own, which needs no second pass of Clippy, and takes the processors whenever the tests wait.
.PHONY: release-check
release-check: export CARGO_PROFILE_RELEASE_OVERFLOW_CHECKS := true
release-check: export NEXTEST_RETRIES := 0
release-check: export RUSTC_WORKSPACE_WRAPPER := $(CURDIR)/.ci/rustc
release-check: setup ## Run all of CI with the slow tests, all bucket scenarios and asan, with overflow checks and without retries
	mkdir -p $(TARGET)
	RUSTC_WORKSPACE_WRAPPER= nice -n 19 $(MAKE) --no-print-directory asan >$(TARGET)/asan.log 2>&1 & \
	code=0; \
	SLOW_TESTS=1 BUCKET_TEST= .ci/run || code=$$?; \
	$(MAKE) --no-print-directory --jobs=2 --keep-going bucket-full-test integrations-test || code=$$?; \
	wait $$! || code=$$?; \
	cat $(TARGET)/asan.log; \
	exit $$code

.PHONY: clean
clean: ## Remove what was built; .venv and runs stay
	rm -rf $(TARGET)

# Checked only when there is something to install, so that later commands start at once. The set for CUDA contains that
# for CPUs and leaves both stamps, because machines with and without a GPU may share a checkout.
$(STAMP):
	@fail() { echo "missing: $$1" >&2; exit 1; }; \
	case "$$(uname -sm)" in "Linux x86_64" | "Linux aarch64") ;; \
	    *) fail "Linux on x86_64 or aarch64; use Docker on macOS, or WSL 2 on Windows" ;; esac; \
	command -v cargo >/dev/null 2>&1 || \
	    fail "cargo; install Rust from https://rustup.rs"; \
	set -- $${CXX:-c++}; \
	command -v "$$1" >/dev/null 2>&1 || \
	    fail "a C++ compiler ($$1); on Debian or Ubuntu: apt install g++"; \
	"$$@" -std=c++20 -fsyntax-only -x c++ /dev/null 2>/dev/null || \
	    fail "C++20 in $$1; install a newer g++, name it in CXX, and its gcc in CC"; \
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
	rm -rf $(SITE).new
	TMPDIR="$(CURDIR)/.venv" .venv/bin/pip install --disable-pip-version-check --no-compile --no-deps --target $(SITE).new \
	    --python-version $(WHEEL_PYTHON) --ignore-requires-python $(PACKAGES_$(WHEELS)) $(HEADERS)
	rm -rf $(SITE)
	mv $(SITE).new $(SITE)
	ln -sfn $(SITE)/torch .libtorch
	touch $(SITE)/cpu-$(PINS_SUM).stamp $@

# .cargo/config.toml and the binaries' run path lead here. The wheel's folder is older than the
# stamp, so only its absence counts.
.libtorch/lib: | $(STAMP)
	ln -sfn $(SITE)/torch .libtorch
	test -e $@

$(UV):
	python3 -m venv $(dir $(@D))
	$(@D)/pip install --quiet --disable-pip-version-check uv==$(UV_VERSION)

$(PYTHON_STAMP): python/tests/requirements.txt | $(UV)
	$(call install,$(@D),--no-deps -r $<)
	touch $@

$(DOCS_STAMP): docs/requirements.txt | $(UV)
	$(call install,$(@D),-r $<)
	touch $@

$(BENCH_STAMP): benchmarks/speed/requirements.txt
	.venv/bin/python -m venv $(BENCH)
	$(BENCH)/bin/pip install --quiet --disable-pip-version-check -r $<
	touch $@

# The Dockerfile runs `make setup` with this file and the pins alone, so the others may be absent.
-include tests/tests.mk benchmarks/benchmarks.mk deploy/dist.mk
