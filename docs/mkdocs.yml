# The configuration of the site for Zensical, which reads the format of MkDocs. build.py copies it beside a copy of the pages.
site_name: finetune
site_description: Distributed fine-tuning of image classifiers
use_directory_urls: false

theme:
  # The system's fonts need no request to another host.
  font: false
  features:
    - content.code.copy
    - navigation.footer
    - navigation.tabs
    - navigation.sections
    - search.highlight
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
extra_css:
  - site.css

validation:
  invalid_links: true
  invalid_link_anchors: true

# Only extensions whose syntax GitHub shows too.
markdown_extensions:
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      # This gives the same anchors as GitHub.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

nav:
  - Home: README.md
  - Getting started:
      - getting-started/installation.md
      - getting-started/first-run.md
      - getting-started/coming-from-pytorch.md
  - Guides:
      - Data:
          - guides/data.md
          - guides/scientific-images.md
          - guides/checking-data.md
          - guides/more-labels.md
          - guides/large-data.md
      - Training:
          - guides/multi-label-and-regression.md
          - guides/own-models.md
          - guides/sweeps.md
          - guides/resuming.md
          - guides/monitoring.md
      - Results:
          - guides/evaluation.md
          - guides/prediction.md
          - guides/export.md
          - guides/small-models.md
      - Clusters:
          - guides/distributed.md
          - guides/docker.md
          - guides/kubernetes.md
          - guides/slurm.md
          - guides/spot-instances.md
      - Problems:
          - guides/improving-accuracy.md
          - guides/troubleshooting.md
  - Concepts:
      - concepts/auto-recipe.md
      - concepts/splits.md
      - concepts/fault-tolerance.md
      - concepts/reproducibility.md
      - concepts/performance.md
  - Reference:
      - Interfaces:
          - reference/commands.md
          - reference/settings.md
          - reference/configuration.md
          - reference/variables.md
          - reference/exit-codes.md
          - reference/python.md
      - Data:
          - reference/data-formats.md
          - reference/preprocessing.md
          - reference/reviews.md
          - reference/caches.md
      - Training:
          - reference/models.md
          - reference/exported-models.md
          - reference/recipes.md
          - reference/students.md
          - reference/tasks.md
      - Results:
          - reference/run-directory.md
          - reference/warnings.md
          - reference/export-formats.md
          - reference/benchmarks.md
      - Operations:
          - reference/workers.md
          - reference/libtorch.md
          - reference/object-storage.md
          - Prometheus metrics: reference/metrics.md
          - reference/alerts.md
  - Development:
      - development/architecture.md
      - development/design-decisions.md
      - development/testing.md
      - development/adding-a-model.md
      - development/packaging.md
