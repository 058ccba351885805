//! The command line of `worker`.

use std::path::PathBuf;

use clap::{Parser, ValueEnum};

/// Trains as one rank of a run, or starts one rank per GPU with --nproc-per-node. All training settings come
/// from the coordinator.
#[derive(Debug, Parser)]
#[command(
    // The generator of the manual includes this file without the build script.
    version = option_env!("WORKER_BUILD").unwrap_or_default(),
    after_help = "Examples:\n  worker --coordinator http://10.0.0.1:7000 --data /data/caltech101\n  worker --coordinator http://10.0.0.1:7000 --data /data/caltech101 --nproc-per-node gpu\n\nExit codes:\n    0  the run ended (without --stay), or the worker left on SIGTERM, SIGHUP, SIGUSR1, SIGUSR2 or --preemption-file\n    1  the worker failed, or the coordinator refused it; the log gives the reason\n    2  a flag or configuration value is wrong\n    8  libtorch is missing, or the CUDA libraries cannot be downloaded\n   12  the coordinator could not be reached before the timeout\n  130  with --nproc-per-node: a second Ctrl-C or SIGTERM killed the workers"
)]
pub struct Cli {
    /// Address of the coordinator, as it prints it: http://HOST:PORT, https://HOST:PORT, or
    /// unix:///RUN_DIR/workers.sock on the same machine
    #[arg(long, value_name = "URL", env = "FINETUNE_COORDINATOR")]
    pub coordinator: String,

    /// Client certificate for mutual TLS, in PEM; needs --tls-key and --tls-ca. All three files are reloaded
    /// for each connection
    #[arg(long, value_name = "FILE", env = "FINETUNE_TLS_CERT")]
    pub tls_cert: Option<PathBuf>,

    /// Private key of --tls-cert, in PEM
    #[arg(long, value_name = "FILE", env = "FINETUNE_TLS_KEY")]
    pub tls_key: Option<PathBuf>,

    /// CA certificates that verify the coordinator's certificate, in PEM
    #[arg(long, value_name = "FILE", env = "FINETUNE_TLS_CA")]
    pub tls_ca: Option<PathBuf>,

    /// Host name to expect in the coordinator's certificate [default: the host of --coordinator]
    #[arg(long, value_name = "NAME", env = "FINETUNE_TLS_SERVER_NAME")]
    pub tls_server_name: Option<String>,

    /// File with the same join token as the coordinator's --token-file
    #[arg(long, value_name = "FILE", env = "FINETUNE_TOKEN_FILE")]
    pub token_file: Option<PathBuf>,

    /// Data directory, archive, shards or CSV image list on this machine. `demo` generates the demo set, `coordinator`
    /// downloads the coordinator's images, and a URL such as `s3://BUCKET/photos` reads a bucket [default: the
    /// coordinator's --data]
    #[arg(long, value_name = "DIR|FILE|demo|coordinator", env = "FINETUNE_DATA")]
    pub data: Option<String>,

    /// Validation set on this machine [default: the coordinator's --validation]
    #[arg(long, value_name = "DIR|FILE", env = "FINETUNE_VALIDATION")]
    pub validation: Option<PathBuf>,

    /// Directory for downloaded images, converted parquet files and the demo data set. Any other than the default also holds cached features
    #[arg(
        long,
        value_name = "DIR",
        default_value = "data",
        env = "FINETUNE_CACHE_DIR"
    )]
    pub cache_dir: PathBuf,

    /// Space for downloaded images in --cache-dir, in MiB. With --data coordinator, a larger data set is refused. From
    /// a bucket, the rest is read again when needed [default: no limit; for a bucket, half of the free space]
    #[arg(long, value_name = "MIB", env = "FINETUNE_DOWNLOAD_LIMIT")]
    pub download_limit: Option<u64>,

    /// Memory for the decoded images of this machine, in MiB. Images that do not fit are decoded again in each
    /// epoch [default: half of the free memory]
    #[arg(long, value_name = "MIB", env = "FINETUNE_CACHE_SIZE", value_parser = clap::value_parser!(u64).range(1..))]
    pub cache_size: Option<u64>,

    /// Host name or IP address at which other workers reach this machine. NCCL uses its network interface
    /// [default: the address of GLOO_SOCKET_IFNAME or NCCL_SOCKET_IFNAME if set, else the address on the
    /// route to the coordinator]
    #[arg(long, value_name = "HOST", env = "FINETUNE_ADVERTISE")]
    pub advertise: Option<String>,

    /// GPU to train on: an index into the visible GPUs (CUDA_VISIBLE_DEVICES), or a UUID from `nvidia-smi -L`
    /// [default: the first visible GPU]
    #[arg(long, value_name = "N|UUID", env = "FINETUNE_GPU")]
    pub gpu: Option<String>,

    /// Start this many workers, each with its own GPU if there are any, and restart those that fail. `gpu` starts one
    /// per visible GPU. So does `auto`, which starts one worker without GPUs [default: this process is the only worker]
    #[arg(
        long,
        value_name = "N|gpu|auto",
        env = "FINETUNE_NPROC_PER_NODE",
        conflicts_with = "gpu",
        value_parser = nproc_per_node
    )]
    pub nproc_per_node: Option<NprocPerNode>,

    /// File that the worker rewrites with its state every second, for liveness probes
    #[arg(long, value_name = "FILE", env = "FINETUNE_HEALTH_FILE")]
    pub health_file: Option<PathBuf>,

    /// File whose appearance signals preemption. The worker then leaves after its step, as on SIGTERM
    #[arg(long, value_name = "FILE", env = "FINETUNE_PREEMPTION_FILE")]
    pub preemption_file: Option<PathBuf>,

    /// Format of the logs on stderr; RUST_LOG sets their level
    #[arg(long, value_enum, default_value_t = LogFormat::Text, env = "FINETUNE_LOG_FORMAT")]
    pub log_format: LogFormat,

    /// Seconds to retry the first connection to the coordinator
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    pub connect_timeout: u32,

    /// Wait for the next run instead of exiting when the run ends or the coordinator is stopped
    #[arg(long)]
    pub stay: bool,
}

impl Cli {
    /// Returns `--cache-size` in bytes.
    pub fn cache_bytes(&self) -> Option<u64> {
        self.cache_size.map(|size| size.saturating_mul(1 << 20))
    }
}

/// The number of workers that a launcher starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NprocPerNode {
    Count(u8),
    Gpu,
    Auto,
}

fn nproc_per_node(text: &str) -> Result<NprocPerNode, &'static str> {
    match (text, text.parse()) {
        ("gpu", _) => Ok(NprocPerNode::Gpu),
        ("auto", _) => Ok(NprocPerNode::Auto),
        (_, Ok(count @ 1..)) => Ok(NprocPerNode::Count(count)),
        _ => Err("it must be `gpu`, `auto` or a number from 1 to 255"),
    }
}

/// The format of the logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Plain text
    Text,
    /// One JSON object per line
    Json,
}
