# python/tools/generate_keywords.py generates this file. Do not edit it.
"""The keywords that stand for the flags of the programs. `None` leaves any of them at its default."""

from collections.abc import Mapping, Sequence
from typing import Any, Literal, TypedDict

from .programs import StrPath


class Settings(TypedDict, total=False):
    """The settings of a run."""

    workers: int | Literal["auto"] | None
    """Number of worker processes, or `auto`. Command-line default: `1`."""
    no_spawn: bool | None
    """Start no local workers; wait for --workers workers that you start with `worker --coordinator URL`. Command-line
    default: `false`."""
    run_dir: StrPath | None
    """Run directory to create, for weights, checkpoints, metrics and reports. Command-line default: `runs/TIME`."""
    seed: int | None
    """Random seed of the split, the shuffling, the augmentation and the weight initialization. Command-line default:
    `42`."""
    required_score: str | float | None
    """End with exit code 13 if --metric is worse than this, and keep the run. Command-line default: none."""
    validation: Any | None
    """Validation set with the same classes as --data. Command-line default: a fraction of --data."""
    corrections: StrPath | Sequence[StrPath] | None
    """Comma-separated CSV files of corrected and new labels, from `coordinator review`. Command-line default: none."""
    unlabelled: StrPath | None
    """Folder, archive, shards or list of images without labels. Command-line default: none."""
    task: Literal["single-label", "multi-label", "regression"] | None
    """What is predicted: one class, several labels, or numbers. Command-line default: single-label."""
    classes_from: Literal["folders", "leaf-folders", "leaf-paths", "list"] | None
    """Where the classes come from. Command-line default: detected."""
    path_column: str | int | None
    """The list's column of image paths, by name or number from 1. Command-line default: detected."""
    label_column: str | int | Sequence[str | int] | None
    """The list's column of labels, by name or number from 1. Command-line default: detected."""
    presence_column: str | int | None
    """The list's column that says whether a row's label is present, such as a 0/1 confidence. Command-line default:
    detected."""
    empty_cells: Literal["unknown", "negative"] | None
    """What an empty cell means for --task multi-label. Command-line default: detected."""
    minus_one: Literal["unknown", "negative", "positive"] | None
    """What a label's -1 means for --task multi-label. Command-line default: detected."""
    group_column: str | int | None
    """The list's column of groups, such as patients or videos. Command-line default: detected."""
    group_pattern: str | None
    """Regular expression that finds each image's group in its file name or path, such as '^(patient\\d+)_'.
    Command-line default: none."""
    exclude: str | Sequence[str] | None
    """Leave out files, folders and labels that match these comma-separated patterns, such as '*_mask.png,thumbnails'.
    Command-line default: none."""
    image_size: int | str | Sequence[int] | None
    """Image size in pixels, or HxW. Command-line default: 224, or 96 or 128 for a ResNet on small files; demo: 64."""
    resize: Literal["squash", "crop", "letterbox"] | None
    """How an image is resized to --image-size. Command-line default: `squash`."""
    exif_orientation: Literal["ignore", "apply"] | None
    """Whether to apply the EXIF orientation of JPEG, PNG and WebP files. Command-line default: `apply`."""
    transparency: Literal["auto", "white", "black", "ignore"] | None
    """The background of transparent images. Command-line default: `auto`."""
    bit_depth: Literal["auto", 8, 10, 12, 14, 16] | None
    """How many bits of a 16-bit image are in use. Command-line default: `auto`."""
    bands: str | Sequence[int] | Literal["auto", "rgb", "all"] | None
    """Bands that the model gets: `rgb`, `all`, or numbers from 1, such as 4,3,2 or 1-8. Command-line default:
    `auto`."""
    band_names: str | Literal["auto", "none"] | None
    """Names of the bands that the model gets, such as B4,B3,B2. Command-line default: `auto`."""
    intensity_range: str | Sequence[float] | Literal["auto", "none", "per-image"] | None
    """Values that become black and white, for all bands or for each, such as -160:240 for a CT window. Command-line
    default: `auto`."""
    declarations: str | float | Literal["auto", "ignore", "masks", "units", "window"] | None
    """Which metadata of TIFF and DICOM files is applied to the pixel values. Command-line default: `auto`."""
    presentation: Literal["ignore", "apply"] | None
    """Whether to invert and turn TIFF and DICOM files that ask for it. Command-line default: `apply`."""
    jpeg_draft: int | None
    """Decode a large JPEG at 1/2, 1/4 or 1/8 of its size, as long as both sides keep this many pixels, like Pillow's
    Image.draft. Command-line default: `0`."""
    mean: str | Sequence[float] | None
    """Mean of torchvision's Normalize, on a scale of 0 to 1. Command-line default: `0.485,0.456,0.406`."""
    std: str | Sequence[float] | None
    """Standard deviation of torchvision's Normalize. Command-line default: `0.229,0.224,0.225`."""
    validation_fraction: float | None
    """Fraction of the images held out for validation, between 0 and 1. Command-line default: `0.2`."""
    test_fraction: float | None
    """Fraction of the images held out for one final test of the best weights. Command-line default: `0`."""
    split: Literal["stratified", "random"] | None
    """How the validation set is sampled. Command-line default: `stratified`."""
    limit_per_class: int | None
    """Use at most K images per class, and per split if the data has splits. Command-line default: all."""
    strict_data: bool | None
    """Fail on an image that cannot be decoded, instead of skipping and counting it. Command-line default: `false`."""
    streaming: Literal["auto", "on", "off"] | None
    """Whether training starts before the images are decoded. Command-line default: `auto`."""
    cache_size: int | None
    """Memory for the decoded images of the local workers, in MiB. Command-line default: half of the free memory."""
    data_bandwidth: int | None
    """Total bandwidth for sending images to workers that use `--data coordinator`, in MiB/s. Command-line default:
    `100`."""
    recipe: Literal["default", "auto", "probe", "notebook", "finetune", "transfer", "strong", "quick"] | None
    """A preset of hyperparameters for a new run. Command-line default: default."""
    effort: Literal["quick", "normal", "thorough"] | None
    """How much work --recipe auto spends. Command-line default: normal."""
    candidates: int | None
    """Number of models that --recipe auto trains and compares. Command-line default: by the trials and --effort, and
    more for idle workers."""
    timm_compatible: bool | None
    """Train only models that timm loads. --recipe auto then leaves out the multilayer head, which also has no heat maps
    and no HTML export. Command-line default: `false`."""
    teacher: StrPath | None
    """Knowledge distillation: a finished run whose model or ensemble teaches this smaller one. Command-line default:
    none."""
    max_model_size: float | None
    """Largest size of the ONNX file that the run then exports, in MB. Command-line default: no limit."""
    max_latency: float | None
    """Longest inference time for one image, in milliseconds. Command-line default: no limit."""
    pretrained: StrPath | bool | None
    """Initial weights: a file, a run, or `none`. Command-line default: auto."""
    epochs: int | None
    """Train at most N epochs. Command-line default: 4, or up to 10 for a few small images; random weights: 15; demo:
    5."""
    max_time: str | Literal["none"] | None
    """Time limit, such as `90s`, `1h30m` or `2d`; in a sweep, of each candidate and fold. Command-line default:
    `none`."""
    metric: Literal["loss", "accuracy", "balanced_accuracy", "f1_macro", "roc_auc", "average_precision", "mean_absolute_error", "root_mean_squared_error", "r2"] | None
    """What chooses the best epoch and the winner, such as balanced_accuracy, f1_macro or roc_auc. Command-line default:
    none, so the calibrated loss."""
    min_recall: str | None
    """Give classes or labels thresholds that reach these recalls, such as crack=0.95,dent=0.9. Command-line default:
    none."""
    patience: int | None
    """Early stopping: stop after N epochs without a better --metric. Command-line default: `2`; `3` with random
    weights."""
    min_delta: float | None
    """Early stopping: --metric counts as improved only if it changes by more than this. Command-line default: `0`."""
    early_stopping_start: int | None
    """Early stopping: compare the epochs from epoch N on, so that no lucky early epoch wins. Command-line default:
    `1`."""
    global_batch: int | None
    """Batch size summed over workers. Command-line default: 32, or more for many images."""
    batch_size: int | None
    """Another name for `global_batch`. Batch size summed over workers. Command-line default: 32, or more for many
    images."""
    layer_lr: float | str | Mapping[str, float] | None
    """Learning rate, such as 1e-4, or one per parameter group. Command-line default: auto."""
    lr: float | str | Mapping[str, float] | None
    """Another name for `layer_lr`. Learning rate, such as 1e-4, or one per parameter group. Command-line default:
    auto."""
    layer_decay: float | None
    """Layer-wise learning rate decay, as timm's --layer-decay: each parameter group's rate is multiplied by this factor
    once per later group; 1 disables it. Command-line default: `1`."""
    lr_finder: bool | None
    """Run a learning rate range test instead of training. Command-line default: `false`."""
    lr_schedule: Literal["constant", "step", "cosine"] | None
    """Learning rate schedule, as timm's --sched. Command-line default: cosine; random weights: constant."""
    lr_interval: Literal["epoch", "step"] | None
    """How often the warmup and the cosine schedule update the learning rates. Command-line default: `step`; `epoch`
    with random weights."""
    lr_step_epochs: int | None
    """Epochs between two decays of --lr-schedule step, as StepLR's step_size. Command-line default: `5`."""
    lr_gamma: float | None
    """Decay factor of --lr-schedule step, as StepLR's gamma; above 0 and at most 1. Command-line default: `0.1`."""
    warmup_epochs: int | None
    """Linear learning rate warmup over the first N epochs. Command-line default: `1`; `0` with random weights."""
    head: Literal["random", "fitted", "soft", "probe", "multilayer"] | None
    """How the head is initialized. Command-line default: `soft`; `random` with random weights."""
    refit: bool | None
    """Refit --head probe or multilayer on the training and validation images, as scikit-learn's refit. Command-line
    default: `false`."""
    augment: Literal["none", "flip", "standard", "randaugment"] | None
    """Data augmentation of the training images; each level includes the previous ones. Command-line default: `none`."""
    augment_on: Literal["host", "device", "auto"] | None
    """Where images are cropped, flipped and rotated. Command-line default: `auto`."""
    crop_scale: float | None
    """Smallest share of the image in a random crop, as in RandomResizedCrop's scale. Command-line default: `0.08`."""
    affine_degrees: float | None
    """Largest rotation of a random affine transform, as torchvision's RandomAffine. Command-line default: `0`."""
    hflip: float | Literal["auto"] | None
    """Probability of a horizontal flip, as timm's --hflip. Command-line default: `auto`."""
    vflip: float | Literal["auto"] | None
    """Probability of a vertical flip, as timm's --vflip. Command-line default: `0`."""
    image_size_schedule: str | Sequence[str] | None
    """Progressive resizing: train the first epochs on smaller images, which is faster. Command-line default: `none`."""
    random_erasing: float | None
    """Probability of erasing a random rectangle of a training image, as torchvision's RandomErasing and timm's
    --reprob. Command-line default: `0`."""
    mixup: float | None
    """Mixup alpha, such as 0.2, as timm's --mixup; 0 disables it. Command-line default: `0`."""
    cutmix: float | None
    """CutMix alpha, usually 1, as timm's --cutmix; 0 disables it. Command-line default: `0`."""
    drop_path: str | float | None
    """Stochastic depth, such as 0.1, as timm's --drop-path; 0 disables it. Command-line default: `0`."""
    optimizer: Literal["adam", "adamw", "sgd"] | None
    """The optimizer, as in torch.optim with fused=True. Command-line default: `adamw`; `adam` with random weights."""
    weight_decay: float | None
    """Weight decay, as in torch.optim: an L2 penalty for adam and sgd, and decoupled weight decay for adamw.
    Command-line default: `0.05`; `0` with random weights."""
    filter_bias_and_norm: bool | None
    """Exempt biases, normalization layers, layer scales and embeddings from weight decay, as timm does by default.
    Command-line default: `true`; `false` with random weights."""
    momentum: float | None
    """Momentum of --optimizer sgd, as in torch.optim.SGD. Command-line default: `0.9`."""
    nesterov: bool | None
    """Use Nesterov momentum with --optimizer sgd. Command-line default: `false`."""
    clip_grad_norm: float | None
    """Clip the gradients to this global L2 norm, as torch.nn.utils.clip_grad_norm_ and timm's --clip-grad; 0 disables
    clipping. Command-line default: `0`."""
    label_smoothing: float | None
    """Label smoothing of the training loss, as in torch.nn.CrossEntropyLoss. Command-line default: `0.1`; `0` with
    random weights."""
    class_weights: Literal["none", "balanced"] | None
    """Class weights of the training loss and of linear probes, as the weight argument of torch.nn.CrossEntropyLoss.
    Command-line default: `none`."""
    freeze: str | Sequence[str] | None
    """Parameter groups to freeze until --unfreeze-epoch, such as `stem,layer1`, as with requires_grad_(False); see
    docs/reference/models.md. Command-line default: `none`."""
    freeze_batch_norm: bool | None
    """Also freeze BatchNorm's running statistics, as in eval() mode, in the leading frozen groups. Command-line
    default: `false`."""
    unfreeze_epoch: int | None
    """First epoch in which the groups of --freeze are trained; 0 keeps them frozen. Command-line default: `0`."""
    ema: float | None
    """Decay of an exponential moving average (EMA) of the weights, such as 0.98, as timm's --model-ema-decay; 0
    disables it. Command-line default: `0`."""
    batch_norm: Literal["per-rank", "ghost", "sync", "frozen"] | None
    """The statistics that BatchNorm uses in training. Command-line default: `ghost`; `per-rank` with random weights."""
    precise_batch_norm: int | None
    """Precise BN: before each validation, recompute BatchNorm's statistics from up to N training images, as
    torch.optim.swa_utils.update_bn; 0 disables it. Command-line default: `256`; `0` with random weights."""
    convolution: Literal["auto", "direct", "fused"] | None
    """The kernels for convolutions and other layers. Command-line default: `auto`."""
    gradient_compression: Literal["none", "bf16"] | None
    """The format in which workers all-reduce their gradients. Command-line default: `none`."""
    balance: Literal["auto", "off"] | None
    """Load balancing: how the global batch is divided among the workers. Command-line default: `off`."""
    data_parallel: Literal["all", "one-machine"] | None
    """Which workers may train one model together. Command-line default: `all`."""
    micro_batch: int | Literal["auto"] | None
    """Gradient accumulation: samples per forward and backward pass of a worker. Command-line default: `auto`."""
    device: Literal["auto", "cpu", "cuda"] | None
    """Device that the workers compute on. Command-line default: `auto`."""
    precision: Literal["auto", "fp32", "bf16", "fp16"] | None
    """Precision of the forward and backward passes; auto may use mixed precision. Command-line default: `auto`."""
    threads_per_worker: int | None
    """CPU threads per worker, as in torch.set_num_threads; at most the CPU count of its machine. Command-line default:
    the workers of a machine share its processors."""
    worker_binary: StrPath | None
    """Path of the worker executable. Command-line default: `worker` beside this executable."""
    collective_timeout: int | None
    """Timeout of a collective such as all-reduce, in seconds, as in init_process_group; must be shorter than
    --stall-timeout. Command-line default: `20`."""
    verify_every: int | None
    """Compare the checksums of all ranks' states every N steps, and replace a rank that differs; 0 compares them only
    at the end of each epoch. Command-line default: `0`."""
    min_workers: int | None
    """Elastic training: end the run if fewer than N workers remain and no replacement joins. Command-line default:
    `1`."""
    max_workers: int | None
    """Elastic training: let workers join a running job, up to N in total. Command-line default: the value of
    --workers."""
    spares: int | None
    """Number of standby workers besides --workers. Command-line default: `0`."""
    start_timeout: int | None
    """With --no-spawn: seconds to wait for missing workers before training starts. Command-line default: no limit."""
    rejoin_timeout: int | None
    """Seconds to wait for a lost worker's replacement before continuing without it. Command-line default: `30`."""
    quarantine: str | None
    """Refuse workers from a host that lost LOSSES workers within the last SECONDS; `off` disables this. Command-line
    default: `5:600`."""
    max_restarts: int | None
    """Restart a failed local worker at most N times without a completed step in between. Command-line default: `3`."""
    stall_timeout: int | None
    """Seconds without progress after which a worker is replaced. Command-line default: `60`."""
    checkpoint_every: int | str | Literal["epoch", "auto"] | None
    """Extra checkpoints every N steps or N seconds. Command-line default: epoch; recipe auto: auto."""
    hold_timeout: int | None
    """Seconds for which workers keep their state and try to reconnect after losing the coordinator. Command-line
    default: `60`."""
    grace: int | None
    """Grace period: seconds to wait for the final checkpoint after Ctrl-C or SIGTERM. Command-line default: `20`."""
    listen: str | None
    """Address on which the coordinator accepts remote workers, as torchrun's --rdzv-endpoint; port 0 picks a free port.
    Command-line default: `127.0.0.1:0`."""
    tls_cert: StrPath | None
    """The coordinator's certificate for mutual TLS, in PEM. Command-line default: none."""
    tls_key: StrPath | None
    """Private key of --tls-cert, in PEM. Command-line default: none."""
    tls_ca: StrPath | None
    """CA certificates that verify the workers' certificates, in PEM. Command-line default: none."""
    token_file: StrPath | None
    """File with a join token of at least 16 bytes that remote workers must have; local workers need none. Command-line
    default: none."""
    insecure: bool | None
    """Let any process that can reach --listen join, without TLS or a token. Command-line default: `false`."""
    metrics_listen: str | None
    """Address of the live page, /metrics, /status, /healthz and /readyz. Command-line default: 127.0.0.1:9095, or a
    free port if that one is taken."""
    metrics_linger: int | None
    """Seconds to keep serving the live page and /metrics after the run, so that Prometheus scrapes the final values; at
    most 15 if the run did not complete. Command-line default: 15 if /metrics was ever read, else 0."""
    no_tensorboard: bool | None
    """Write no TensorBoard event files to the run's tensorboard/ folder. Command-line default: `false`."""
    mlflow_uri: str | None
    """MLflow tracking server that gets the settings, the curves, the results and the model, such as http://HOST:5000.
    Command-line default: none."""
    otlp_endpoint: str | None
    """OpenTelemetry collector that receives all traces by OTLP over gRPC, such as http://HOST:4317. Command-line
    default: none."""
    log_format: Literal["text", "json"] | None
    """Format of the logs on stderr; RUST_LOG sets their level. Command-line default: `text`."""


class TrainSettings(Settings, total=False):
    """The keywords of `train`."""

    config: StrPath | None
    """TOML file with settings."""
    resume_if_exists: bool | None
    """Resume the run in --run-dir if it exists, otherwise start it there."""
    upload_timeout: int | None
    """How long to retry uploading the results to an unavailable bucket. Command-line default: `600`."""
    ensemble: int | None
    """After a sweep or --recipe auto, combine up to K candidates into an ensemble, as `coordinator ensemble` does."""


class ResumeSettings(Settings, total=False):
    """The keywords of `Run.resume`."""

    data: Any | None
    """Folder with one sub-folder per class, a list, an archive, or shards. Command-line default: data/caltech101 if it
    exists, else demo."""
    model: StrPath | None
    """The architecture, by its name in timm: resnet18, resnet34, resnet50, convnext_tiny, convnext_small,
    convnext_base, mobilenetv3_large_100, efficientnet_b0, vit_small_patch14_dinov2, vit_base_patch14_dinov2.
    Command-line default: `resnet18`."""


class EvaluateOptions(TypedDict, total=False):
    """The keywords of `Run.evaluate`."""

    part: Literal["train", "validation", "test", "all"] | None
    """Split to evaluate, for the run's own data or data with predefined splits. Command-line default: validation; test
    for a verdict or an ensemble of folds; with --data, all images that are new to the model."""
    onnx: StrPath | None
    """Score this ONNX export of the run in place of its weights."""
    required_score: str | float | None
    """End with exit code 13 if the run's --metric is worse than this. Command-line default: with --baseline, the run's
    own."""
    baseline: StrPath | None
    """End with exit code 13 if the run's --metric is worse than that of this run, weight file or ONNX export."""
    min_recall: str | None
    """Show what thresholds for these recalls, such as crack=0.95,dent=0.9 or `none`, do on the images that choose
    them."""
    save: bool | None
    """Make the thresholds of --min-recall those of the run, and score its test set with them."""
    report: StrPath | None
    """Also write an HTML report with per-class metrics, the confusion matrix and the worst mistakes."""
    presence_column: str | int | None
    """Column of --data that says whether a row's label is present, or `none`. Command-line default: as in the run."""
    empty_cells: Literal["unknown", "negative"] | None
    """What an empty cell of --data means for a multi-label run. Command-line default: as in the run."""
    minus_one: Literal["unknown", "negative", "positive"] | None
    """What a -1 in --data means for a multi-label run. Command-line default: as in the run."""
    force: bool | None
    """Overwrite an existing --report file."""
    worker_binary: StrPath | None
    """Path of the worker program. Command-line default: `worker` next to this program."""
    workers: int | None
    """Number of workers that share the images. Command-line default: `1`."""
    device: Literal["auto", "cpu", "cuda"] | None
    """Device on which the workers run the model. Command-line default: `auto`."""


class ExportOptions(TypedDict, total=False):
    """The keywords of `Run.export`."""

    format: Literal["onnx", "safetensors", "hf", "html", "csv"] | None
    """Output format. Command-line default: from the extension of --output, otherwise onnx."""
    half: bool | None
    """Store the weights in fp16, which halves the file size."""
    int8: bool | None
    """Quantise the ONNX model to 25 to 40 % of its size, and measure it on the validation set."""
    int8_mode: Literal["full", "partial", "weights"] | None
    """What to quantise. Command-line default: the first mode that is accurate and close to the float model, or else the
    closest accurate one."""
    raw: bool | None
    """Export the ONNX model without preprocessing: it takes normalised tensors and returns logits."""
    force: bool | None
    """Overwrite an existing output file."""


class PredictOptions(TypedDict, total=False):
    """The keywords of `Run.predict`."""

    top: int | None
    """Number of classes to print per image, most probable first. Command-line default: 5."""
    uncalibrated: bool | None
    """Print the plain softmax probabilities, without temperature scaling, and do not mark out-of-distribution images as
    unknown."""
    worker_binary: StrPath | None
    """Path of the worker program. Command-line default: `worker` next to this program."""
    workers: int | None
    """Number of workers that share the images. Command-line default: `1`."""
    device: Literal["auto", "cpu", "cuda"] | None
    """Device on which the workers run the model. Command-line default: `auto`."""
    path_column: str | int | None
    """A list's column of image paths, by name or number from 1. Command-line default: detected."""
    allow_unreadable: bool | None
    """Report unreadable images without failing."""
    threads: int | None
    """Number of CPU threads, for images but not for a data set. Default: all."""


class EmbedOptions(TypedDict, total=False):
    """The keywords of `Run.embed`."""

    force: bool | None
    """Overwrite an existing array and list of paths."""
    workers: int | None
    """Number of workers that share the images. Command-line default: one per GPU, or 1."""
    worker_binary: StrPath | None
    """Path of the worker program. Command-line default: `worker` next to this program."""
    device: Literal["auto", "cpu", "cuda"] | None
    """Device on which the workers run the model. Command-line default: `auto`."""
    path_column: str | int | None
    """A list's column of image paths, by name or number from 1. Command-line default: detected."""
    allow_unreadable: bool | None
    """Report unreadable images without failing."""


class ReviewOptions(TypedDict, total=False):
    """The keywords of `Run.review`."""

    count: int | None
    """Most images in each queue, up to 1000. Command-line default: `120`."""
    force: bool | None
    """Overwrite an existing --output file."""
    worker_binary: StrPath | None
    """Path of the worker program. Command-line default: `worker` next to this program."""
    device: Literal["auto", "cpu", "cuda"] | None
    """Device on which the workers run the model. Command-line default: `auto`."""


class ModelEmbedOptions(EmbedOptions, total=False):
    """The keywords of `embed`."""

    pretrained: StrPath | bool | None
    """Weights of --model. Command-line default: as in training."""
    image_size: int | str | Sequence[int] | None
    """Input size of --model. Command-line default: as in training."""
    bands: str | Sequence[int] | Literal["auto", "rgb", "all"] | None
    """Bands that --model gets, as in training. Command-line default: auto."""
    intensity_range: str | Sequence[float] | Literal["auto", "none", "per-image"] | None
    """Values that become black and white for --model, as in training. Command-line default: with --bands, estimated
    from the images."""


class FirstReviewOptions(ReviewOptions, total=False):
    """The keywords of `review`."""

    task: Literal["single-label", "multi-label", "regression"] | None
    """Without a run: what the images are labelled with. Command-line default: single-label."""
    model: StrPath | None
    """Without a run: the pretrained model that measures similarity. Command-line default: convnext_tiny."""
    pretrained: StrPath | bool | None
    """Without a run: the weights of --model. Command-line default: as in training."""
    image_size: int | str | Sequence[int] | None
    """Without a run: the model's input size. Command-line default: as in training."""
    bands: str | Sequence[int] | Literal["auto", "rgb", "all"] | None
    """Without a run: the input bands, as in training. Command-line default: auto."""
    intensity_range: str | Sequence[float] | Literal["auto", "none", "per-image"] | None
    """Without a run: the values that become black and white, as in training. Command-line default: auto."""
