# The measurements of accuracy and speed. The Makefile includes this file.

##@ Benchmarks of accuracy

.PHONY: bench-tables
bench-tables: ## Write the tables of docs/reference/benchmarks.md from the stored results (needs Python 3.11)
	$(TOOLS) python3 benchmarks/page.py

# SOURCES=DIR has the repositories that benchmarks/accuracy/sets.py names, and WEIGHTS=DIR the files NAME.safetensors.
# SETS= has names of sets, `development` (the default), `held-out` or `tasks`. RUNS="--recipe auto; --model auto" are flags of
# the coordinator. PYTHON= has timm and scikit-learn. `ARGS=--help` lists the other options.
# What is in benchmarks/accuracy/results.jsonl is not measured again.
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
# RECORD=1 replaces the committed results; otherwise they go below target/.
BENCH_ARGS = --programs $(TARGET)/release \
    --results $(if $(RECORD),benchmarks/speed/results,$(TARGET)/bench/results) \
    $(if $(DATA),--data "$(DATA)") $(if $(LIMIT),--limit $(LIMIT)) $(if $(SIZE),--size $(SIZE)) \
    $(if $(EPOCHS),--epochs $(EPOCHS)) $(if $(GLOBAL_BATCH),--global-batch $(GLOBAL_BATCH)) \
    $(if $(WEIGHTS),--weights "$(WEIGHTS)") $(if $(DEVICE),--device $(DEVICE)) \
    $(if $(WORKERS),--workers $(WORKERS)) $(if $(VARIANTS),--variants $(VARIANTS)) \
    $(if $(ROUNDS),--rounds $(ROUNDS)) $(if $(PRECISION),--precision $(PRECISION))

# One after the other, because they would slow each other.
.PHONY: bench
bench: ## Run bench-job, bench-step and bench-interfaces
	$(MAKE) --no-print-directory --jobs=1 bench-job $(if $(DRY)$(filter cuda,$(DEVICE)),,bench-step bench-interfaces)

.PHONY: bench-job
bench-job: ## Compare a job with PyTorch, and inference with ONNX Runtime (DATA= WEIGHTS= DEVICE=cuda PRECISION=fp32; RECORD=1 keeps results; DRY=1 prints commands)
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
bench-step: setup $(if $(PYTHON),,$(BENCH_STAMP)) ## Compare a training step of each model with timm (CASES= THREADS= PRECISION= RECORD=1 PYTHON=)
	cargo build $(TESTED) --example step
	$(CACHING_TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) benchmarks/speed/step.py --programs $(TARGET)/release \
	    $(if $(CASES),--cases $(CASES)) $(if $(THREADS),--threads $(THREADS)) $(if $(ROUNDS),--rounds $(ROUNDS)) \
	    $(if $(CLOCK),--clock $(CLOCK)) $(if $(filter-out auto,$(PRECISION)),--precision $(PRECISION)) \
	    $(if $(RECORD),--result benchmarks/speed/steps.jsonl)

# ONLY= is a part of the names of the cases, such as `predict`.
.PHONY: bench-interfaces
bench-interfaces: setup $(if $(PYTHON),,$(PYTHON_STAMP)) ## Compare the commands and Python with ONNX Runtime, timm and scikit-learn (ONLY= RECORD=1 PYTHON=)
	$(BUILD)
	$(TARGET)/release/coordinator fetch weights --model resnet18 --data-dir data
	$(WITH_PACKAGE) benchmarks/speed/interfaces.py --weights data/weights/resnet18.tv_in1k.safetensors \
	    $(if $(ONLY),--only "$(ONLY)") $(if $(ROUNDS),--rounds $(ROUNDS)) $(if $(RECORD),--result benchmarks/speed/interfaces.jsonl)

.PHONY: bench-input
bench-input: setup $(if $(PYTHON),,$(BENCH_STAMP)) ## Compare the input pipeline with torchvision's DataLoader (PHOTOS= PYTHON= ARGS=)
	cargo build $(TESTED) --example pipeline
	$(TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) benchmarks/speed/input_pipeline.py --programs $(TARGET)/release $(ARGS) $(PHOTOS)

# BASELINE= has the programs of another revision. RECORD=1 replaces the committed result.
.PHONY: bench-host
bench-host: build-tests $(if $(PYTHON),,$(BENCH_STAMP)) ## Measure the host's work on the fake GPU, beside DataLoader and torch.save (DATA= BASELINE= PYTHON= ARGS=)
	$(TARGET)/release/coordinator fetch weights --model resnet18 --data-dir data
	$(if $(DATA),,$(TARGET)/release/coordinator fetch caltech101 --data-dir data)
	$(CACHING_TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) benchmarks/speed/host.py --programs $(TARGET)/release \
	    --data "$(or $(DATA),data/caltech101)" --weights data/weights/resnet18.tv_in1k.safetensors \
	    --result $(if $(RECORD),benchmarks/speed,$(TARGET))/host.json $(if $(BASELINE),--baseline "$(BASELINE)") $(ARGS)

.PHONY: bench-large-job
bench-large-job: build-tests ## Run jobs of 100,000 and a million images on eight fake GPUs, and kill a worker (ARGS=)
	$(TOOLS) python3 benchmarks/speed/large_job.py --programs $(TARGET)/release $(ARGS)

.PHONY: bench-sweep
bench-sweep: setup ## Time a sweep on one machine and on two, also across 100 Mbit/s (root; DATA= ARGS=)
	$(BUILD)
	$(TARGET)/release/coordinator fetch weights --model mobilenetv3_large_100 --data-dir data
	$(TOOLS) python3 benchmarks/speed/sweep.py --programs $(TARGET)/release --data "$(DATA)" $(ARGS)

.PHONY: bench-scaling
bench-scaling: setup $(if $(PYTHON),,$(BENCH_STAMP)) ## Time one model on one machine and on two, beside PyTorch DDP (root; DATA= PYTHON= ARGS=)
	$(BUILD)
	for model in resnet18 convnext_tiny; do $(TARGET)/release/coordinator fetch weights --model $$model --data-dir data; done
	$(CACHE_BYTECODE)
	$(CACHING_TOOLS) $(or $(PYTHON),$(BENCH)/bin/python) benchmarks/speed/scaling.py --programs $(TARGET)/release --data "$(DATA)" $(ARGS)

.PHONY: bench-exported
bench-exported: setup $(if $(PYTHON),,$(PYTHON_STAMP)) ## Compare the training speed of exported models with PyTorch DDP (PYTHON= ARGS=)
	$(BUILD)
	$(WITH_PACKAGE) benchmarks/own-models/speed.py --programs $(TARGET)/release $(ARGS)

# DATA= has class folders of photos. ONLY= is some of job, epoch and scale.
.PHONY: bench-bucket
bench-bucket: setup seaweedfs ## Compare runs and data in a bucket with local directories (DATA= ONLY= ARGS=)
	$(BUILD)
	WEED="$(WEED)" $(TOOLS):"$(CURDIR)/tests/bucket" python3 benchmarks/bucket/measure.py \
	    --programs $(TARGET)/release $(if $(DATA),--data "$(DATA)") $(ARGS) $(or $(ONLY),job epoch scale)

.PHONY: crowd
crowd: setup ## Measure one coordinator with many simulated workers (WORKERS=64 SECONDS=20)
	cargo build $(TESTED)
	$(TARGET)/release/crowd $(or $(WORKERS),64) $(or $(SECONDS),20)
