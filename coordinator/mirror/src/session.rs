//! One coordinator's time as the writer of a run. A thread of its own takes the lease, restores the working copy, and
//! then copies it to the bucket again and again, so that the run never waits for the network.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::Duration;

use bucket::{Bucket, Error, Kind};
use rundir::journal::EVENTS;
use rundir::{CHECKSUMS, CONFIG, Role};
use tokio::sync::{mpsc, oneshot};

use crate::audit::{Faults, audit};
use crate::plan::{Step, holds_a_run};
use crate::protocol::{Claim, Index, LEASE, Lease, LeaseError};
use crate::store::{Found, damaged};
use crate::uploads::Uploads;
use crate::{MirrorError, Watch, WorkingCopy};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intent {
    Create,
    Resume,
    CreateOrResume,
    /// Only upload what this machine's working copy has.
    Upload,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// Upload the directory as it is, and retry failures for this long.
    Upload(Duration),
    /// Do the same on a machine that may soon be gone: abandon an upload of an earlier state, and upload the newest
    /// checkpoint first.
    Hurry(Duration),
    /// Upload nothing, because the command was refused.
    Release,
}

type Done = Result<(), MirrorError>;

/// A held lease. Without [`Session::finish`], it expires as if the process had died.
#[derive(Debug)]
pub struct Session {
    copy: WorkingCopy,
    watch: Watch,
    finish: oneshot::Sender<Ending>,
    /// Receives the result of the start, and then that of the last upload.
    results: mpsc::UnboundedReceiver<Done>,
}

impl Session {
    /// Takes the lease, and returns once the working copy holds the newest state of the run. `say` receives the
    /// lines for the user until then.
    pub async fn start(
        copy: WorkingCopy,
        intent: Intent,
        say: impl FnMut(&str),
    ) -> Result<Self, MirrorError> {
        let (finish, finished) = oneshot::channel();
        let (report, mut results) = mpsc::unbounded_channel();
        let watch = Watch::default();
        let task = Task {
            copy: copy.clone(),
            watch: watch.clone(),
            report,
        };
        let run = move || {
            let result = bucket::block_on(async || {
                let bucket = Bucket::open(&task.copy.url).await?;
                task.run(bucket, intent, finished).await
            });
            // Sending fails if the session has been dropped.
            let _ = task.report.send(result);
        };
        let thread = std::thread::Builder::new()
            .name("mirror".to_owned())
            .spawn(run);
        thread.map_err(|error| Error::new(Kind::Local, error))?;
        next(&mut results, &watch, say).await?;
        Ok(Self {
            copy,
            watch,
            finish,
            results,
        })
    }

    pub fn directory(&self) -> PathBuf {
        self.copy.directory()
    }

    pub fn watch(&self) -> Watch {
        self.watch.clone()
    }

    /// Performs the `ending`, and releases the lease.
    pub async fn finish(mut self, ending: Ending, say: impl FnMut(&str)) -> Done {
        // Sending fails if the lease is lost, which the result then says.
        let _ = self.finish.send(ending);
        next(&mut self.results, &self.watch, say).await
    }
}

/// Waits for the thread's next result, and passes on its notices meanwhile.
async fn next(
    results: &mut mpsc::UnboundedReceiver<Done>,
    watch: &Watch,
    mut say: impl FnMut(&str),
) -> Done {
    loop {
        let result = tokio::time::timeout(Duration::from_millis(100), results.recv()).await;
        watch.take_notices().iter().for_each(|line| say(line));
        if let Ok(result) = result {
            let gone =
                || Err(Error::new(Kind::Local, "the thread that uploads the run has ended").into());
            return result.unwrap_or_else(gone);
        }
    }
}

pub(crate) struct Task {
    pub(crate) copy: WorkingCopy,
    pub(crate) watch: Watch,
    pub(crate) report: mpsc::UnboundedSender<Done>,
}

impl Task {
    pub(crate) async fn run(
        &self,
        bucket: Bucket,
        intent: Intent,
        finish: oneshot::Receiver<Ending>,
    ) -> Done {
        let url = &self.copy.url;
        let found = Found::read(&bucket).await?;
        let _lock = self.copy.lock()?;
        let lease = self.acquire(&bucket, intent, found).await?;
        let has_results = Cell::new(false);
        let work = async {
            let mut uploads = Uploads::new(&self.copy, &self.watch, &bucket, &lease);
            let prepared = self.prepare(&bucket, &lease, &mut uploads, intent).await;
            if prepared.is_ok() {
                // The uploads report an outage at once, and repeat their requests themselves.
                bucket.stop_waiting();
                let _ = self.report.send(Ok(()));
                match uploads.follow(finish).await? {
                    Some(Ending::Upload(time)) => {
                        return uploads.finish(time, false, &has_results).await;
                    }
                    Some(Ending::Hurry(time)) => {
                        return uploads.finish(time, true, &has_results).await;
                    }
                    Some(Ending::Release) => {}
                    None => return Ok(()),
                }
            }
            // Otherwise the lease expires by itself.
            let _ = lease.release().await;
            Ok(prepared?)
        };
        let result = tokio::select! {
            result = work => result,
            _ = lease.keep() => Err(MirrorError::Lost(url.clone())),
        };
        match result {
            // Whoever comes next finishes the tidying.
            Err(_) if has_results.get() => Ok(()),
            Err(lost @ MirrorError::Lost(_)) => {
                self.watch.lose();
                Err(lost)
            }
            result => result,
        }
    }

    /// Takes the lease, if the run admits the `intent`. A change of the index meanwhile leads to a new attempt, because
    /// it may be a release, or the late last write of a dead coordinator. Writes of the index are conditional, so only
    /// a live coordinator can change it a second time.
    async fn acquire<'a>(
        &self,
        bucket: &'a Bucket,
        intent: Intent,
        mut found: Found,
    ) -> Result<Lease<'a, Bucket>, MirrorError> {
        let url = self.copy.url.clone();
        // Three attempts are needed if the other coordinator renews its lease once and then releases it.
        for is_retry in [false, true, true] {
            let mut claim = self.claim(bucket, intent, &mut found).await?;
            claim.may_be_clone |= is_retry;
            self.admit(intent, &found, &claim)?;
            if claim.must_wait_for(&found.index) {
                let seconds = LEASE.as_secs();
                self.watch.say(match is_retry {
                    false => format!("bucket: waiting {seconds} s for the lease of the previous coordinator to expire"),
                    true => format!("bucket: the lease has just been renewed; waiting {seconds} s from now"),
                });
            }
            let version = found.stored.map(|(version, _)| version);
            found = match Lease::acquire(bucket, &claim, found.index, version).await {
                Ok(lease) => return Ok(lease),
                Err(LeaseError::Store(error)) => return Err(error.into()),
                Err(LeaseError::Unconditional) => return Err(MirrorError::Unconditional(url)),
                Err(LeaseError::Taken) => Found::read(bucket).await?,
            };
            // Give up if `mirror.json` has been deleted, or if the other coordinator has renewed its lease twice.
            if found.stored.is_none() || is_retry && found.index.held {
                break;
            }
        }
        Err(MirrorError::Active(url))
    }

    /// If the index is gone, this makes the working copy its source again, provided that the objects are from its past.
    async fn claim(
        &self,
        bucket: &Bucket,
        intent: Intent,
        found: &mut Found,
    ) -> Result<Claim, Error> {
        let source = self.copy.id();
        if let (Some(source), None) = (&source, &found.stored) {
            let is_own = match found.index.files.contains_key(EVENTS) {
                true => (self.copy).has_journal(&bucket.read(EVENTS, None, None).await?.0),
                // Whoever has emptied the folder and trains again wants a new run.
                false => intent == Intent::Upload && found.index.files.is_empty(),
            };
            if is_own && self.copy.directory().join(CONFIG).is_file() {
                found.index.source.clone_from(source);
            }
        }
        let writer = getrandom::u64().map_err(|error| Error::new(Kind::Local, error))?;
        let uploaded = found.index.files.get(EVENTS);
        Ok(Claim {
            writer: format!("{writer:016x}"),
            source,
            may_be_clone: uploaded
                .is_some_and(|entry| self.copy.journal_bytes() < entry.content.bytes),
        })
    }

    fn admit(&self, intent: Intent, found: &Found, claim: &Claim) -> Done {
        let (url, files) = (self.copy.url.clone(), &found.index.files);
        let continues = claim.continues(&found.index);
        let has_run = found.has_run() || continues && self.copy.directory().join(CONFIG).is_file();
        let has_other_files = found.stored.is_none() && !files.is_empty() && !has_run;
        match intent {
            Intent::Upload if !continues => Err(MirrorError::NoWorkingCopy(url)),
            Intent::Resume if !has_run => Err(MirrorError::NoRun(url)),
            Intent::Create if has_run => Err(MirrorError::NotEmpty(url)),
            _ if has_other_files => Err(MirrorError::NotEmpty(url)),
            _ => Ok(()),
        }
    }

    /// Gives the working copy the newest state of the run.
    async fn prepare(
        &self,
        bucket: &Bucket,
        lease: &Lease<'_, Bucket>,
        uploads: &mut Uploads<'_>,
        intent: Intent,
    ) -> Result<(), Error> {
        let faults = audit(bucket, lease).await?;
        let index = &lease.index().await;
        if self.copy.id().as_ref() == Some(&index.source) {
            // Unless the run has advanced, the index knows its files better than the disk does.
            let uploaded = index.files.get(EVENTS).map(|entry| entry.content.bytes);
            let has_advanced = uploaded < Some(self.copy.journal_bytes());
            let plan = uploads.capture(faults.clone(), has_advanced).await?.plan;
            let Some(lost) = plan.blocker() else {
                // Users delete the checksums to get rid of them, and the run writes new ones.
                let names = plan.with(Step::Download).filter(|name| *name != CHECKSUMS);
                let names = Vec::from_iter(names);
                return self.copy.repair(bucket, index, &names, &self.watch).await;
            };
            if intent == Intent::Upload || unusable(index, &faults).is_some() {
                return Err(self.copy.lost(lost, &faults));
            }
            let path = self.copy.directory().join(lost);
            self.watch.say(format!(
                "bucket: {} is missing or damaged, so the run continues from what the bucket has",
                path.display()
            ));
        }
        match unusable(index, &faults) {
            Some(name) => Err(damaged(bucket.url(), name)),
            None => self.copy.restore(bucket, index, &faults, &self.watch).await,
        }
    }
}

/// Returns an essential file that the run in the bucket lacks.
fn unusable<'a>(index: &Index, faults: &'a Faults) -> Option<&'a str> {
    let mut faulty = faults.keys().map(String::as_str);
    let mut unlisted = [CONFIG, EVENTS].into_iter();
    let name = faulty.find(|name| Role::of(name) == Role::Essential);
    let name = name.or_else(|| unlisted.find(|name| !index.files.contains_key(*name)));
    name.filter(|_| holds_a_run(&index.files))
}
