# The packages of a release, and the tests that install them. The Makefile includes this file.

##@ Packaging

DIST := $(TARGET)/dist
DIST_TOOLS := $(TARGET)/dist-tools
# The oldest glibc that the coordinator is to start on is also the oldest that Rust supports.
DIST_TARGET := $(ARCH)-unknown-linux-gnu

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
	.venv/bin/python -B deploy/dist/package/own_wheel.py --out $(WHEEL) --torch .libtorch \
	    $(foreach program,coordinator worker,--$(program) $(TARGET)/release/$(program)) \
	    --nccl $(TARGET)/release/libc10d_nccl.so

.PHONY: dist-test
dist-test: ## Install target/dist in bare Debian systems and by pip, and train (root, debootstrap; ARGS="...")
	deploy/dist/accept $(DIST) $(TARGET)/dist-test $(ARGS)
	deploy/dist/install-test $(DIST) wheel

# WAYS="wheel" etc. selects some; source and cargo compile everything.
.PHONY: install-test
install-test: ## Install in each way that docs/getting-started/installation.md names, without a checkout, and train (WAYS=)
	deploy/dist/install-test $(DIST) $(or $(WAYS),script wheel source cargo)
