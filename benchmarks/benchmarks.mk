# The measurements of accuracy and speed. The Makefile includes this file.

##@ The page of benchmarks

# A benchmark of the page writes its figures to RESULT=FILE.
STORE_RESULT = $(if $(RESULT),--result $(RESULT))
# The results are in a folder that is named after the last commit that changed the product.
PRODUCT := Cargo.lock Cargo.toml coordinator crates proto worker python/finetune_rs
MEASURED = benchmarks/results/$(shell git log -1 --abbrev=8 --format=%h -- $(PRODUCT))
HELD_OUT := aerial beetles birds faces fruit magnets numerals scans screws sperm

# The target and the settings that measure each result.
measure-notebook := bench-notebook
measure-label-errors := examples
measure-recovery := chaos ONLY=figures
measure-scaling := bench-scaling DATA=$(TARGET)/recipes/aerial ARGS="--jobs notebook resnet18 --setups '1 Gbit/s' --peer"
measure-host := bench-host DATA=data/caltech101/101_ObjectCategories
measure-job := bench-job DATA=data/caltech101 WEIGHTS=data/weights/resnet18.tv_in1k.safetensors LIMIT=3 PRECISION=fp32 \
    WORKERS=2 VARIANTS="tuned ours"
measure-steps := bench-step PRECISION=fp32 THREADS=2 ROUNDS=3
measure-interfaces := bench-interfaces ROUNDS=2
FIGURES := recovery scaling host job steps interfaces label-errors notebook

# SOURCES=DIR has the repositories of the sets HELD_OUT, which benchmarks/accuracy/README.md names. What is stored for this
# revision is not measured again, so an interrupted run continues. Only accuracies are measured side by side.
.PHONY: bench
bench: override PYTHON := $(PYTHON_TEST)/venv/bin/python
bench: setup $(PYTHON_STAMP) $(UV) ## Measure every figure of docs/reference/benchmarks.md, and write its tables (root; SOURCES=)
	@git diff --quiet HEAD -- $(PRODUCT) || { echo "the results are named after a commit: commit your changes" >&2; exit 1; }
	$(BUILD)
	$(call install,$(PYTHON_TEST)/venv,-r docs/examples/requirements.txt)
	for what in caltech101 'weights --model resnet18' 'weights --model auto'; do \
	    $(TARGET)/release/coordinator fetch $$what --data-dir data; \
	done
	mkdir -p $(MEASURED)
	seq $$(nproc) | xargs -P0 -I{} $(MAKE) --no-print-directory recipes PYTHON=$(PYTHON) SETS="$(HELD_OUT)" \
	    ARGS="--workers 1 --threads 1 --results $(MEASURED)/accuracy.jsonl"
	$(MAKE) --no-print-directory --jobs=1 PYTHON=$(PYTHON) $(FIGURES:%=$(MEASURED)/%.json)
	rm -rf $(filter-out $(MEASURED),$(wildcard benchmarks/results/*))
	$(MAKE) --no-print-directory bench-tables

benchmarks/results/%.json:
	$(MAKE) --no-print-directory $(measure-$(notdir $*)) RESULT=$@

.PHONY: bench-tables
bench-tables: ## Write the tables of that page from the stored results (needs Python 3.11)
	$(TOOLS) python3 benchmarks/page.py

##@ Benchmarks of accuracy

# SOURCES=DIR has the repositories that benchmarks/accuracy/sets.py names, and WEIGHTS=DIR the files NAME.safetensors.
# SETS= has names of sets, `development` (the default), `held-out` or `tasks`. RUNS="--recipe auto; --model auto" are flags of
# the coordinator. PYTHON= has timm and scikit-learn. `ARGS=--help` lists the other options.
# What is in target/recipes/results.jsonl is not measured again.
.PHONY: recipes
recipes: setup $(if $(PYTHON),,$(BENCH_STAMP)) ## Compare --recipe auto with a timm probe and a fine-tuning script (SOURCES= WEIGHTS= SETS= RUNS= ARGS=)
	$(BUILD)
	$(if $(PYTHON),,$(BENCH)/bin/pip install --quiet --disable-pip-version-check -r benchmarks/accuracy/requirements.txt)
	$(CACHING_TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) benchmarks/accuracy/recipes.py --programs $(TARGET)/release \
	    --sources "$(or $(SOURCES),data)" --weights "$(or $(WEIGHTS),data/weights)" --state $(TARGET)/recipes \
	    $(if $(SETS),--sets $(SETS)) $(if $(RUNS),--runs="$(RUNS)") $(ARGS)

.PHONY: recipes-table
recipes-table: $(if $(PYTHON),,$(BENCH_STAMP)) ## Print the stored results of `make recipes` (PYTHON= ARGS=)
	@$(TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) benchmarks/accuracy/tables.py $(ARGS)

.PHONY: bench-duplicates
bench-duplicates: setup $(if $(PYTHON),,$(BENCH_STAMP)) ## Count missed and false duplicates (DATA="DIR ..." PYTHON=)
	$(BUILD)
	$(TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) benchmarks/accuracy/duplicates.py --programs $(TARGET)/release $(DATA)

# SETS= has names from benchmarks/accuracy/pools.py. PYTHON= has scikit-learn and cleanlab.
.PHONY: bench-labelling
bench-labelling: setup $(if $(PYTHON),,$(BENCH_STAMP)) ## Count the labels that a review saves, and the wrong ones that it finds (SOURCES= SETS= PYTHON=)
	cargo build $(TESTED) --bins --example labelling
	$(if $(PYTHON),,$(BENCH)/bin/pip install --quiet --disable-pip-version-check -r benchmarks/accuracy/requirements.txt)
	$(TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) benchmarks/accuracy/labelling.py --programs $(TARGET)/release \
	    --sources "$(or $(SOURCES),data)" --state $(TARGET)/recipes $(if $(SETS),--sets $(SETS))

# SETS= has names from benchmarks/accuracy/unlabelled_sets.py.
.PHONY: bench-students
bench-students: setup $(if $(PYTHON),,$(PYTHON_STAMP)) ## Compare a student of 5 MB with its teacher, and with training on the labels alone (SOURCES= SETS= PYTHON=)
	$(BUILD)
	$(TARGET)/release/coordinator fetch weights --model auto --data-dir data
	$(WITH_PACKAGE) benchmarks/accuracy/students.py --programs $(TARGET)/release \
	    --sources "$(or $(SOURCES),data)" --state $(TARGET)/recipes $(if $(SETS),--sets $(SETS))

# CI does not run this.
.PHONY: model-sweep
model-sweep: setup $(if $(PYTHON),,$(PYTHON_STAMP)) ## Export and train a model of each timm architecture (PYTHON= ARGS=)
	cargo build $(TESTED) --bins --examples
	$(WITH_PACKAGE) benchmarks/own-models/sweep.py --programs $(TARGET)/release --state $(TARGET)/model-sweep $(ARGS)

##@ Benchmarks of speed

# An installation by uv has no bytecode. Unless it is cached first, each process of the peer spends seconds compiling torch.
CACHE_BYTECODE = $(CACHING_TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) -c 'import torch.distributed.run, torchvision'

# DATA= LIMIT= SIZE= EPOCHS= GLOBAL_BATCH= WEIGHTS= DEVICE=cuda PRECISION=fp32 WORKERS="1 2" VARIANTS= ROUNDS= DRY=1
BENCH_ARGS = --programs $(TARGET)/release --result $(or $(RESULT),$(TARGET)/bench/job.json) \
    $(if $(DATA),--data "$(DATA)") $(if $(LIMIT),--limit $(LIMIT)) $(if $(SIZE),--size $(SIZE)) \
    $(if $(EPOCHS),--epochs $(EPOCHS)) $(if $(GLOBAL_BATCH),--global-batch $(GLOBAL_BATCH)) \
    $(if $(WEIGHTS),--weights "$(WEIGHTS)") $(if $(DEVICE),--device $(DEVICE)) \
    $(if $(WORKERS),--workers $(WORKERS)) $(if $(VARIANTS),--variants $(VARIANTS)) \
    $(if $(ROUNDS),--rounds $(ROUNDS)) $(if $(PRECISION),--precision $(PRECISION))

.PHONY: bench-job
bench-job: ## Compare a job with PyTorch, and inference with ONNX Runtime (DATA= WEIGHTS= DEVICE=cuda PRECISION=fp32; DRY=1 prints commands)
ifdef DRY
	$(TOOLS) python3 benchmarks/speed/test.py
	$(TOOLS) python3 benchmarks/speed/main.py $(BENCH_ARGS) --dry
else
	$(MAKE) --no-print-directory setup $(if $(PYTHON),,$(BENCH_STAMP))
	$(BUILD)
	cargo build $(TESTED) --example forward
	$(CACHE_BYTECODE)
	$(CACHING_TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) benchmarks/speed/main.py $(BENCH_ARGS)
endif

# CASES="convnext_tiny:64:16 ..." are MODEL:PIXELS:BATCH. THREADS= ROUNDS= CLOCK=cpu; PYTHON= has timm.
.PHONY: bench-step
bench-step: setup $(if $(PYTHON),,$(BENCH_STAMP)) ## Compare a training step of each model with timm (CASES= THREADS= PRECISION= PYTHON=)
	cargo build $(TESTED) --example step
	$(CACHING_TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) benchmarks/speed/step.py --programs $(TARGET)/release \
	    $(if $(CASES),--cases $(CASES)) $(if $(THREADS),--threads $(THREADS)) $(if $(ROUNDS),--rounds $(ROUNDS)) \
	    $(if $(CLOCK),--clock $(CLOCK)) $(if $(filter-out auto,$(PRECISION)),--precision $(PRECISION)) \
	    $(STORE_RESULT)

# ONLY= is a part of the names of the cases, such as `predict`.
.PHONY: bench-interfaces
bench-interfaces: setup $(if $(PYTHON),,$(PYTHON_STAMP)) ## Compare the commands and Python with ONNX Runtime, timm and scikit-learn (ONLY= PYTHON=)
	$(BUILD)
	$(TARGET)/release/coordinator fetch weights --model resnet18 --data-dir data
	$(WITH_PACKAGE) benchmarks/speed/interfaces.py --weights data/weights/resnet18.tv_in1k.safetensors \
	    $(if $(ONLY),--only "$(ONLY)") $(if $(ROUNDS),--rounds $(ROUNDS)) $(STORE_RESULT)

.PHONY: bench-input
bench-input: setup $(if $(PYTHON),,$(BENCH_STAMP)) ## Compare the input pipeline with torchvision's DataLoader (PHOTOS= PYTHON= ARGS=)
	cargo build $(TESTED) --example pipeline
	$(TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) benchmarks/speed/input_pipeline.py --programs $(TARGET)/release $(ARGS) $(PHOTOS)

# BASELINE= has the programs of another revision.
.PHONY: bench-host
bench-host: build-tests $(if $(PYTHON),,$(BENCH_STAMP)) ## Measure the host's work on the fake GPU, beside DataLoader and torch.save (DATA= BASELINE= PYTHON= ARGS=)
	$(TARGET)/release/coordinator fetch weights --model resnet18 --data-dir data
	$(if $(DATA),,$(TARGET)/release/coordinator fetch caltech101 --data-dir data)
	$(CACHING_TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) benchmarks/speed/host.py --programs $(TARGET)/release \
	    --data "$(or $(DATA),data/caltech101)" --weights data/weights/resnet18.tv_in1k.safetensors \
	    $(STORE_RESULT) $(if $(BASELINE),--baseline "$(BASELINE)") $(ARGS)

.PHONY: bench-scaling
bench-scaling: setup $(if $(PYTHON),,$(BENCH_STAMP)) ## Time one model on one machine and on two, beside PyTorch DDP (root; DATA= PYTHON= ARGS=)
	$(BUILD)
	for model in resnet18 convnext_tiny; do $(TARGET)/release/coordinator fetch weights --model $$model --data-dir data; done
	$(CACHE_BYTECODE)
	$(CACHING_TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) benchmarks/speed/scaling.py --programs $(TARGET)/release --data "$(DATA)" \
	    $(STORE_RESULT) $(ARGS)

.PHONY: bench-exported
bench-exported: setup $(if $(PYTHON),,$(PYTHON_STAMP)) ## Compare the training speed of exported models with PyTorch DDP (PYTHON= ARGS=)
	$(BUILD)
	$(WITH_PACKAGE) benchmarks/own-models/speed.py --programs $(TARGET)/release $(ARGS)

##@ The kit for a machine with a GPU

# That machine has its own torch, which is older than the pinned one, and needs neither a compiler nor a network.
KIT := $(abspath $(TARGET))/gpu-kit
KIT_TORCH := benchmarks/gpu/torch-2.11
KIT_PACKAGES := torch==2.11.0 nvidia-nccl-cu13==2.28.9 $(foreach name,runtime cupti nvrtc crt cccl,'nvidia-cuda-$(name)==13.0.*')
KIT_STAMP := $(KIT)/site/$(firstword $(shell echo $(KIT_PACKAGES) | cksum)).stamp
KIT_MOST_BYTES := 50000000

# The copies keep their times, so that cargo compiles only what has changed, and the patched files.
.PHONY: gpu-kit
gpu-kit: $(KIT_STAMP) ## Pack the GPU checks and benchmarks for a machine with torch 2.11, as target/gpu-kit/gpu-kit.tar.xz
	rm -rf $(KIT)/source
	mkdir -p $(KIT)/source
	git ls-files -z | tar --create --format=posix --null --files-from=- | tar --extract --directory=$(KIT)/source
	cd $(KIT)/source && GIT_CEILING_DIRECTORIES=$(KIT) git apply $(KIT_TORCH).patch
	LIBTORCH=$(KIT)/site/torch CXXFLAGS="-include $(KIT)/source/$(KIT_TORCH).h" \
	    $(MAKE) --no-print-directory --directory=$(KIT)/source gpu-check-programs CARGO_TARGET_DIR=$(KIT)/build
	$(MAKE) --no-print-directory gpu-kit-pack PROGRAMS=$(KIT)/build/gpu-check/bin SITE_PACKAGES=$(KIT)/site

$(KIT_STAMP): | $(STAMP)
	rm -rf $(@D)
	.venv/bin/pip install --quiet --disable-pip-version-check --no-compile --no-deps --target $(@D) \
	    --python-version 3.12 --ignore-requires-python $(KIT_PACKAGES)
	touch $@

# PROGRAMS=DIR is the result of gpu-check-programs, and SITE_PACKAGES=DIR has the wheels that it was built with.
# The programs share much code, which xz finds only within one block and its dictionary. XZ_LEVEL=1 is faster.
.PHONY: gpu-kit-pack
gpu-kit-pack:
	@test -d "$(PROGRAMS)" -a -d "$(SITE_PACKAGES)" || { echo "PROGRAMS= and SITE_PACKAGES= must name folders" >&2; exit 1; }
	rm -rf $(KIT)/kit $(KIT)/gpu-kit.tar.xz
	mkdir -p $(KIT)/kit/tools
	cp -R "$(PROGRAMS)" $(KIT)/kit/bin
	$(CXX) -std=c++20 -O1 -s -shared -fPIC -isystem "$(SITE_PACKAGES)/nvidia/cu13/include" benchmarks/gpu/trace.cc \
	    -L"$(SITE_PACKAGES)/nvidia/cu13/lib" -l:libcupti.so.13 -o $(KIT)/kit/bin/libgputrace.so
	cp benchmarks/gpu/run benchmarks/gpu/*.py $(KIT)/kit
	cp tests/tools/__init__.py tests/tools/fake_gpu.py $(KIT)/kit/tools
	git describe --always --dirty > $(KIT)/kit/revision
	tar --create --file=$(KIT)/gpu-kit.tar --directory=$(KIT) kit
	xz --force --threads=1 --x86 --lzma2=preset=$(or $(XZ_LEVEL),6),dict=128MiB $(KIT)/gpu-kit.tar
	@bytes=$$(wc -c < $(KIT)/gpu-kit.tar.xz); echo "$(KIT)/gpu-kit.tar.xz: $$bytes bytes"; \
	test "$$bytes" -le $(KIT_MOST_BYTES) || { echo "the kit is larger than $(KIT_MOST_BYTES) bytes" >&2; exit 1; }

.PHONY: gpu-kit-check
gpu-kit-check:
	git apply --check $(KIT_TORCH).patch
