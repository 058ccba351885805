//! Applies the methods of `worker review` to stored features, for `benchmarks/accuracy/labelling.py`.
//!
//! The argument is a `.npy` file with a row of features for each image. Each line of standard input is a [`Question`],
//! and is answered by a line with a list of rows.

use std::error::Error;

use protocol::Objective;
use serde::Deserialize;
use tch::Tensor;
use worker::inference::review::audit::{Labelled, by_decreasing};
use worker::inference::review::selection::{choose, uncertainty};
use worker::inference::{rows_of, values};

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Question {
    /// Which `count` rows of `pool` should be labelled next? The first batch has no `logits`.
    Choose {
        pool: Vec<usize>,
        logits: Option<Vec<Vec<f32>>>,
        labelled: Vec<usize>,
        count: usize,
    },
    /// In which order should the `labels` of these rows be checked?
    Audit {
        rows: Vec<usize>,
        labels: Vec<u32>,
        classes: usize,
    },
}

fn main() -> Result<(), Box<dyn Error>> {
    let features = Tensor::read_npy(std::env::args().nth(1).ok_or("name a .npy file")?)?;
    let objective = Objective::SingleLabel;
    for line in std::io::stdin().lines() {
        let answer = match serde_json::from_str(&line?)? {
            Question::Choose {
                pool,
                logits,
                labelled,
                count,
            } => {
                let doubts =
                    logits.and_then(|logits| uncertainty(objective, &Tensor::from_slice2(&logits)));
                choose(
                    &features,
                    &pool,
                    doubts.as_ref().map(values).as_deref(),
                    &labelled,
                    count,
                )
            }
            Question::Audit {
                rows,
                labels,
                classes,
            } => {
                let groups = (0..rows.len() as u32).collect();
                let labelled = Labelled {
                    objective,
                    outputs: classes,
                    labels,
                    targets: Vec::new(),
                    groups,
                };
                let own = rows_of(&features, &rows);
                let outputs = labelled.second_opinion(&labelled.first_opinion(&own)?)?;
                by_decreasing(&labelled.doubts(&outputs))
                    .into_iter()
                    .map(|at| rows[at])
                    .collect()
            }
        };
        println!("{answer:?}");
    }
    Ok(())
}
