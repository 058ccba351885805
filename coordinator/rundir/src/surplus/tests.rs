use super::*;
use crate::record::JournalEntry;
use crate::study::CandidateRecord;
use crate::tests::{at, new_store, record, staged, weights};
use crate::{BEST_WEIGHTS, CONFIG, Checksums, Journal, RunHistory};

const STATE_BYTES: u64 = 100_000;

struct Job {
    _parent: tempfile::TempDir,
    store: RunStore,
}

impl Job {
    /// Creates a job whose first candidate has won after two epochs.
    fn new() -> Self {
        let (parent, mut store) = new_store();
        let winner = store.root().join(CANDIDATES).join("1");
        train(&winner, &[1.0, 0.5], &[at(2, 0), at(3, 0)], "max_epochs");
        store.copy_results(&winner).unwrap();
        store.copy_checkpoint(&winner).unwrap();
        let candidate = CandidateRecord::new(String::new(), Default::default());
        let study = StudyRecord {
            winner: Some(1),
            ..StudyRecord::new(vec![candidate; 2], 1)
        };
        store.write_study(&study).unwrap();
        Self {
            _parent: parent,
            store,
        }
    }

    fn candidate(&self, number: usize) -> PathBuf {
        self.store.root().join(CANDIDATES).join(number.to_string())
    }

    fn checkpoints(&self, number: usize) -> Checkpoints {
        Checkpoints::open(&self.candidate(number))
    }

    /// Adds a second candidate that has finished two epochs.
    fn with_loser(self) -> Self {
        let positions = [at(2, 0), at(3, 0)];
        train(&self.candidate(2), &[2.0, 1.5], &positions, "max_epochs");
        self
    }

    fn clean(&self) {
        for surplus in Surplus::of_job(self.store.root()).unwrap() {
            self.store.remove_surplus(&surplus).unwrap();
        }
    }

    fn history(&self, number: usize) -> Result<RunHistory, StoreError> {
        RunHistory::read(&RunStore::open(&self.candidate(number)).unwrap())
    }
}

/// Writes a run with these validation `losses` and checkpoints, which has ended for this `reason`.
fn train(root: &Path, losses: &[f64], positions: &[Position], reason: &str) {
    let mut store = RunStore::create(root).unwrap();
    let mut journal = Journal::open(store.directory()).unwrap();
    journal.append(JournalEntry::a_start()).unwrap();
    store.write(CONFIG, b"seed = 1\n").unwrap();
    store.write_split(&Default::default()).unwrap();
    for (epoch, loss) in (1..).zip(losses) {
        store.append_epoch(record(epoch, *loss)).unwrap();
    }
    store.write(BEST_WEIGHTS, &weights(1)).unwrap();
    for position in positions {
        let state = staged(&vec![position.epoch as u8; STATE_BYTES as usize]);
        store.checkpoints().commit(*position, state).unwrap();
    }
    journal.append(JournalEntry::an_end(reason, true)).unwrap();
}

fn assert_as_declared(root: &Path) {
    let checksums = Checksums::read(root).unwrap();
    for name in checksums.names() {
        assert!(checksums.is_sound(root, name), "{name}");
    }
}

#[test]
fn each_candidate_keeps_its_last_checkpoint_and_the_winner_shares_it() {
    let job = Job::new().with_loser();
    let root = job.store.root();
    let before = JobSize::of(root);
    assert_eq!(before.surplus, 4 * STATE_BYTES);
    job.store.compact(0);
    let after = JobSize::of(root);
    assert_eq!((before.total - after.total) / STATE_BYTES, 3);
    assert_eq!(after.surplus, STATE_BYTES);
    for number in [1, 2] {
        let history = job.history(number).unwrap();
        assert_eq!(history.checkpoint, Some(at(3, 0)));
        assert_eq!(history.corrupt, [""; 0]);
        assert_as_declared(&job.candidate(number));
    }

    // The job trains on, and even replaces the shared checkpoint.
    let own = job.store.checkpoints();
    own.commit(at(3, 0), staged(b"other")).unwrap();
    job.store.compact(0);
    assert_eq!(job.history(1).unwrap().checkpoint, Some(at(3, 0)));
    assert_eq!(job.checkpoints(1).bytes(), STATE_BYTES);
}

#[test]
fn a_sound_checkpoint_is_never_given_up_for_a_damaged_one() {
    let job = Job::new().with_loser();
    for checkpoints in [job.store.checkpoints(), job.checkpoints(2)] {
        let damaged = vec![0; STATE_BYTES as usize];
        std::fs::write(checkpoints.state_path(at(3, 0)), damaged).unwrap();
    }
    job.store.compact(0);
    assert_eq!(job.history(1).unwrap().checkpoint, Some(at(3, 0)));
    assert_eq!(job.history(2).unwrap().checkpoint, Some(at(2, 0)));
}

#[test]
fn the_checkpoint_of_the_last_finite_epoch_stays() {
    for (losses, newest, reason) in [
        (&[2.0, f64::NAN][..], at(3, 0), "non_finite_loss"),
        (&[2.0], at(2, 5), "max_time"),
    ] {
        let job = Job::new();
        train(&job.candidate(2), losses, &[at(2, 0), newest], reason);
        job.store.compact(0);
        assert_eq!(job.checkpoints(2).positions().unwrap(), [newest, at(2, 0)]);
    }
}

#[test]
fn a_loser_without_checkpoints_says_why_it_cannot_resume() {
    let job = Job::new().with_loser();
    job.clean();
    assert_eq!(JobSize::of(job.store.root()).surplus, 0);
    assert_eq!(job.checkpoints(2).bytes(), 0);
    let refusal = job.history(2).unwrap_err().to_string();
    assert!(refusal.contains("cache clean"), "{refusal}");
    assert_as_declared(&job.candidate(2));
    crate::verify(&job.candidate(2)).unwrap();
    assert_eq!(job.history(1).unwrap().checkpoint, Some(at(3, 0)));
}

#[test]
fn a_crash_during_a_removal_leaves_a_run_that_resumes_and_can_be_cleaned_again() {
    let job = Job::new().with_loser();
    let folder = job.candidate(2).join(crate::checkpoints::CHECKPOINTS);
    std::fs::write(folder.join("removed"), "").unwrap();
    let older = folder.join("epoch-0002-step-00000");
    std::fs::rename(older, folder.join(".partial-1")).unwrap();
    job.checkpoints(2).check_not_removed().unwrap();
    job.clean();
    assert_eq!(crate::tests::names(&folder), ["removed"]);
    assert_as_declared(&job.candidate(2));
}

#[test]
fn what_an_ensemble_or_further_training_needs_is_no_surplus() {
    let is_spared = |job: &Job| {
        let found = Surplus::of_job(job.store.root()).unwrap();
        found.iter().all(|each| each.candidate != job.candidate(2))
    };
    let job = Job::new().with_loser();
    assert!(!is_spared(&job));
    let header = br#"{"__metadata__":{"epoch":"1","refit":"true"}}"#;
    let refitted = [&(header.len() as u64).to_le_bytes()[..], header].concat();
    crate::write_file(&job.candidate(2), BEST_WEIGHTS, &refitted).unwrap();
    assert!(is_spared(&job));

    let job = Job::new().with_loser();
    let mut journal = Journal::open(&Directory::open(&job.candidate(2)).unwrap()).unwrap();
    journal.append(JournalEntry::a_resume()).unwrap();
    assert!(is_spared(&job));

    let job = Job::new().with_loser();
    let mut study = StudyRecord::read(job.store.root()).unwrap().unwrap();
    study.winner = None;
    job.store.write_study(&study).unwrap();
    assert_eq!(Surplus::of_job(job.store.root()).unwrap(), []);
}
