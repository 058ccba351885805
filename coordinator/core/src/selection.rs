//! Model selection for `--model auto`: which images the candidates are probed on, which candidate comes next, and
//! which one wins. Without a time limit, none of this depends on measured times.

use std::collections::HashSet;

use protocol::ProbeScore;

/// The number of training images that each candidate is probed on.
const SAMPLE: usize = 192;
/// The initial limit on the number of classes in the probe's sample, so that each class has several images.
const CLASSES: usize = 24;

#[derive(Debug, Clone, PartialEq)]
pub struct Candidate {
    /// The name of the model.
    pub model: String,
    /// The path of the model's pretrained weights.
    pub weights: String,
    /// The expected time of the model's forward pass on a CPU, in any unit that all candidates share.
    pub cost: f64,
}

/// A candidate model with the result of its linear probe.
#[derive(Debug, Clone, PartialEq)]
pub struct Scored {
    pub model: String,
    /// The cross-validated loss of the model's linear probe.
    pub loss: f64,
    /// The objective's headline metric, such as the accuracy.
    pub metric: f64,
    /// The throughput of the forward pass over all workers.
    pub images_per_second: f64,
}

/// The time that remains of `--max-time`, and the work that must fit into it.
#[derive(Debug, Clone, Copy)]
pub struct TimeLeft {
    pub seconds: f64,
    /// The number of images that the shortest possible run, a linear probe, has to process.
    pub images: usize,
    pub on_gpu: bool,
}

/// The state of model selection: the candidates, and the scores of those probed so far.
#[derive(Debug, Clone)]
pub struct Selection {
    candidates: Vec<Candidate>,
    scored: Vec<Scored>,
}

impl Selection {
    /// Creates a selection that probes `candidates` in order, so the fastest should come first.
    pub fn new(candidates: Vec<Candidate>) -> Self {
        Self {
            candidates,
            scored: Vec::new(),
        }
    }

    pub fn scored(&self) -> &[Scored] {
        &self.scored
    }

    /// Returns the next candidate to probe on `samples` images. Returns `None` once all are scored, or if the
    /// next candidate is not expected to fit into the remaining time.
    pub fn next(&self, samples: usize, time: Option<TimeLeft>) -> Option<&Candidate> {
        let next = self.candidates.get(self.scored.len())?;
        let (Some(time), Some((last, scored))) =
            (time, self.candidates.iter().zip(&self.scored).next_back())
        else {
            return Some(next);
        };
        // The costs do not hold on GPUs. A probe is cheap there, and `winner` judges by the speed that it measures.
        let slowdown = if time.on_gpu {
            1.0
        } else {
            next.cost / last.cost
        };
        let speed = scored.images_per_second / slowdown;
        ((samples + time.images) as f64 / speed <= time.seconds).then_some(next)
    }

    /// Records the score of the next candidate, which was probed on `samples` images.
    pub fn record(&mut self, score: ProbeScore, samples: usize) {
        if let Some(candidate) = self.candidates.get(self.scored.len()) {
            self.scored.push(Scored {
                model: candidate.model.clone(),
                loss: score.loss,
                metric: score.metric,
                images_per_second: samples as f64 / score.seconds.max(1e-9),
            });
        }
    }

    /// Returns the candidate with the lowest loss among those that fit into the remaining time, or else the
    /// first.
    pub fn winner(&self, time: Option<TimeLeft>) -> Option<&Scored> {
        let fits = |scored: &&Scored| {
            let in_time =
                |time: TimeLeft| time.images as f64 / scored.images_per_second <= time.seconds;
            scored.loss.is_finite() && time.is_none_or(in_time)
        };
        let best =
            (self.scored.iter().filter(fits)).min_by(|one, other| one.loss.total_cmp(&other.loss));
        best.or(self.scored.first())
    }
}

/// Returns the images that the candidates are probed on: the first `shuffled` training samples that belong to
/// the first classes to occur.
pub fn sample(shuffled: &[u32], label: impl Fn(u32) -> u32) -> Vec<u32> {
    let mut limit = CLASSES;
    loop {
        let mut classes = HashSet::new();
        let is_taken = |sample: &u32| {
            let class = label(*sample);
            classes.contains(&class) || (classes.len() < limit && classes.insert(class))
        };
        let taken = Vec::from_iter(shuffled.iter().copied().filter(is_taken).take(SAMPLE));
        // Small classes may leave the sample short.
        if taken.len() == SAMPLE.min(shuffled.len()) {
            return taken;
        }
        limit += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns three candidates with costs 1, 2 and 8, scored with `losses` as far as those go. The first
    /// candidate processes 100 images per second.
    fn selection(losses: &[f64]) -> Selection {
        let candidates =
            [("small", 1.0), ("medium", 2.0), ("large", 8.0)].map(|(model, cost)| Candidate {
                model: model.to_owned(),
                weights: String::new(),
                cost,
            });
        let mut selection = Selection::new(candidates.to_vec());
        for (&loss, Candidate { cost, .. }) in losses.iter().zip(candidates) {
            let score = ProbeScore {
                loss,
                metric: 0.5,
                seconds: cost,
            };
            selection.record(score, 100);
        }
        selection
    }

    fn left(seconds: f64) -> Option<TimeLeft> {
        Some(TimeLeft {
            seconds,
            images: 900,
            on_gpu: false,
        })
    }

    #[test]
    fn the_lowest_loss_wins_among_the_candidates_that_fit_into_the_time() {
        let winner =
            |losses: [f64; 3], time| selection(&losses).winner(time).unwrap().model.clone();
        assert_eq!(winner([0.9, 0.7, 0.5], None), "large");
        assert_eq!(winner([0.9, 0.7, -f64::NAN], None), "medium");
        assert_eq!(winner([0.5, 0.5, 0.5], None), "small");
        assert_eq!(winner([0.9, 0.7, 0.5], left(71.0)), "medium");
        assert_eq!(winner([0.9, 0.7, 0.5], left(1.0)), "small");
    }

    #[test]
    fn a_candidate_is_probed_only_if_there_is_time_to_train_it_too() {
        let next = |losses, time| Some(selection(losses).next(100, time)?.model.clone());
        assert_eq!(next(&[], left(0.0)).unwrap(), "small");
        assert_eq!(next(&[0.9, 0.7], None).unwrap(), "large");
        assert_eq!(next(&[0.9, 0.7], left(80.0)).unwrap(), "large");
        assert_eq!(next(&[0.9, 0.7], left(79.0)), None);
        assert_eq!(next(&[0.9, 0.7, 0.5], None), None);
    }

    #[test]
    fn a_gpu_measures_a_candidate_that_the_cpu_costs_would_rule_out() {
        let time = |seconds| {
            left(seconds).map(|time| TimeLeft {
                on_gpu: true,
                ..time
            })
        };
        let two = selection(&[0.9, 0.7]);
        assert_eq!(two.next(100, time(20.0)).unwrap().model, "large");
        assert_eq!(two.next(100, time(19.0)), None);
        let all = selection(&[0.9, 0.7, 0.5]);
        assert_eq!(all.winner(time(20.0)).unwrap().model, "medium");
    }

    #[test]
    fn a_sample_of_many_classes_has_several_images_of_each() {
        let all: Vec<u32> = (0..6000).collect();
        for (classes, expected) in [(3, 3), (100, CLASSES), (1500, SAMPLE / 4)] {
            let sample = sample(&all, |sample| sample % classes);
            let found: HashSet<u32> = sample.iter().map(|sample| sample % classes).collect();
            assert_eq!((sample.len(), found.len()), (SAMPLE, expected));
        }
        assert_eq!(sample(&all[..50], |sample| sample), all[..50]);
    }
}
