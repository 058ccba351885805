//! The flags of `worker review`.

use clap::Parser;

use crate::inference::cli::EmbedArgs;

/// Chooses the images that a person should look at. `coordinator review` starts this command.
#[derive(Debug, Parser)]
#[command(name = "worker review", version)]
pub struct ReviewArgs {
    #[command(flatten)]
    pub model: EmbedArgs,

    /// Pretrained weights from which the run started, in the form that --pretrained takes
    #[arg(long, value_name = "PATH")]
    pub initial_weights: Option<String>,

    /// Most images in a queue
    #[arg(long, value_name = "N")]
    pub count: usize,
}
