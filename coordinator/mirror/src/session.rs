//! One coordinator's time as the writer of a run. A thread of its own takes the lease, restores the working copy, and
//! then copies it to the bucket again and again, so that the run never waits for the network.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::Duration;

use bucket::{Bucket, Error, Kind};
use rundir::CONFIG;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use crate::protocol::{Claim, Index, LEASE, Lease, LeaseError, Milestone, Writer};
use crate::snapshot::{Captured, Scanner, is_log};
use crate::store::Found;
use crate::{MirrorError, Watch, WorkingCopy};

/// The shortest pause between two looks at the directory. After a long upload, the pause is as long as that took, so
/// that a run with short epochs leaves half of the network's time to its workers.
const PAUSE: Duration = Duration::from_secs(1);
/// The longest pause, and the time for which changes of the logs alone wait.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// The pause between the attempts to upload the results.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intent {
    Create,
    Resume,
    CreateOrResume,
    /// Only upload what this machine's working copy has.
    Upload,
}

type Done = Result<(), MirrorError>;

/// A held lease. Without [`Session::finish`], it expires as if the process had died.
#[derive(Debug)]
pub struct Session {
    copy: WorkingCopy,
    watch: Watch,
    /// Takes the time for which the last upload is retried.
    finish: oneshot::Sender<Duration>,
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
            let result = bucket::block_on(async || task.run(intent, finished).await);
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

    /// Uploads the directory as it is now, and releases the lease. Failures are retried for `patience`.
    pub async fn finish(mut self, patience: Duration, say: impl FnMut(&str)) -> Done {
        // Sending fails if the lease is lost, which the result then says.
        let _ = self.finish.send(patience);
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

struct Task {
    copy: WorkingCopy,
    watch: Watch,
    report: mpsc::UnboundedSender<Done>,
}

impl Task {
    async fn run(&self, intent: Intent, finish: oneshot::Receiver<Duration>) -> Done {
        let url = &self.copy.url;
        let bucket = Bucket::open(url).await?;
        let found = Found::read(&bucket).await?;
        let _lock = self.copy.lock()?;
        let writer = getrandom::u64().map_err(|error| Error::new(Kind::Local, error))?;
        let claim = Claim {
            writer: format!("{writer:016x}"),
            source: self.copy.id(&found.index),
        };
        self.admit(intent, &found, &claim)?;
        if claim.must_wait_for(&found.index) {
            let seconds = LEASE.as_secs();
            self.watch.say(format!(
                "bucket: waiting {seconds} s for the lease of the previous coordinator to expire"
            ));
        }
        let version = found.stored.map(|(version, _)| version);
        let lease = Lease::acquire(&bucket, &claim, found.index, version).await;
        let lease = lease.map_err(|error| match error {
            LeaseError::Store(error) => error.into(),
            LeaseError::Taken => MirrorError::Active(url.clone()),
            LeaseError::Unconditional => MirrorError::Unconditional(url.clone()),
        })?;
        let has_results = Cell::new(false);
        let work = async {
            let index = lease.index().await;
            let restored = match claim.continues(&index) {
                true => self.copy.complete(&bucket, &index).await,
                false => self.restore(&bucket, &index).await,
            };
            if let Err(error) = restored {
                // Otherwise the lease expires by itself.
                let _ = lease.release().await;
                return Err(error.into());
            }
            let _ = self.report.send(Ok(()));
            let mut uploads = Uploads {
                task: self,
                lease: &lease,
                writer: Writer::new(&lease),
                scanner: Scanner::default(),
                is_failing: false,
            };
            match uploads.follow(finish).await? {
                Some(patience) => uploads.finish(patience, &has_results).await,
                None => Ok(()),
            }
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

    async fn restore(&self, bucket: &Bucket, index: &Index) -> Result<(), Error> {
        if let Some(aside) = self.copy.set_aside()? {
            self.watch.say(format!(
                "bucket: the local copy of this run is outdated, and has been moved to {}",
                aside.display()
            ));
        }
        self.copy.restore(bucket, index).await
    }

    fn admit(&self, intent: Intent, found: &Found, claim: &Claim) -> Done {
        let url = self.copy.url.clone();
        let continues = claim.continues(&found.index);
        let has_run = found.has_run() || continues && self.copy.directory().join(CONFIG).is_file();
        let has_other_files = found.stored.is_none() && !found.index.files.is_empty() && !has_run;
        match intent {
            Intent::Upload if !continues => Err(MirrorError::NoWorkingCopy(url)),
            Intent::Resume if !has_run => Err(MirrorError::NoRun(url)),
            Intent::Create if has_run => Err(MirrorError::NotEmpty(url)),
            _ if has_other_files => Err(MirrorError::NotEmpty(url)),
            _ => Ok(()),
        }
    }
}

struct Uploads<'a> {
    task: &'a Task,
    lease: &'a Lease<'a, Bucket>,
    writer: Writer<'a, Bucket>,
    scanner: Scanner,
    is_failing: bool,
}

impl Uploads<'_> {
    /// Uploads changes until the run ends. Returns the patience for the last upload, or `None` if the session was
    /// dropped.
    async fn follow(
        &mut self,
        mut finish: oneshot::Receiver<Duration>,
    ) -> Result<Option<Duration>, MirrorError> {
        let (mut pause, mut uploaded) = (PAUSE, Instant::now());
        loop {
            tokio::select! {
                biased;
                patience = &mut finish => return Ok(patience.ok()),
                () = sleep(pause) => {}
            }
            let began = Instant::now();
            let result = self
                .upload_changes(uploaded.elapsed() >= LONGEST_PAUSE)
                .await;
            pause = match result {
                Ok(true) => {
                    uploaded = Instant::now();
                    began.elapsed().clamp(PAUSE, LONGEST_PAUSE)
                }
                _ => PAUSE,
            };
            self.judge(
                result.map(drop),
                "training continues, and the upload is retried",
            )?;
        }
    }

    /// Returns whether there was anything to upload.
    async fn upload_changes(&mut self, with_logs: bool) -> Result<bool, LeaseError> {
        let (snapshot, watch) = (self.capture().await?, &self.task.watch);
        let committed = self.lease.index().await.files;
        let is_due = self.is_failing
            || snapshot
                .changes(&committed)
                .any(|name| with_logs || !is_log(name));
        let catch_up = || watch.catch_up(snapshot.checkpoint);
        if is_due {
            watch.fall_behind();
            self.writer.mirror(&snapshot, false, |_| catch_up()).await?;
        } else {
            catch_up();
        }
        Ok(is_due)
    }

    /// Uploads the results. Sets `has_results` once the bucket has them under their own names, and then only tidies up.
    async fn finish(&mut self, patience: Duration, has_results: &Cell<bool>) -> Done {
        let (give_up, watch) = (Instant::now() + patience, &self.task.watch);
        let advice = format!(
            "the upload of the results is retried for {} s",
            patience.as_secs()
        );
        self.is_failing = false;
        loop {
            watch.fall_behind();
            let result = match self.capture().await {
                Ok(snapshot) => {
                    let reached = |milestone| match milestone {
                        Milestone::Committed => watch.catch_up(snapshot.checkpoint),
                        Milestone::Published => has_results.set(true),
                    };
                    self.writer.mirror(&snapshot, true, reached).await
                }
                Err(error) => Err(error.into()),
            };
            match self.judge(result, &advice)? {
                None => return Ok(()),
                Some(error) if error.kind == Kind::Local => return Err(error.into()),
                Some(error) if Instant::now() >= give_up => {
                    return Err(MirrorError::NotUploaded {
                        cause: error.to_string(),
                        directory: self.task.copy.directory(),
                        url: input::text::quoted(&self.task.copy.url.to_string()),
                    });
                }
                Some(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Tells the user when uploads begin to fail and when they work again. Returns the error of a failed upload,
    /// and fails if the lease is lost.
    fn judge(
        &mut self,
        result: Result<(), LeaseError>,
        advice: &str,
    ) -> Result<Option<Error>, MirrorError> {
        let (url, watch) = (&self.task.copy.url, &self.task.watch);
        let error = match result {
            Ok(()) => None,
            Err(LeaseError::Store(error)) => Some(error),
            Err(_) => return Err(MirrorError::Lost(url.clone())),
        };
        match (&error, self.is_failing) {
            (Some(error), false) => watch.say(format!("warning: {error}; {advice}")),
            (None, true) => watch.say(format!("bucket: {url} is up to date again")),
            _ => {}
        }
        self.is_failing = error.is_some();
        if self.is_failing {
            watch.fall_behind();
        }
        Ok(error)
    }

    /// Reads the directory on another thread, so that a slow disk does not delay the renewal of the lease.
    async fn capture(&mut self) -> Result<Captured, Error> {
        let (root, committed) = (self.task.copy.directory(), self.lease.index().await.files);
        let mut scanner = std::mem::take(&mut self.scanner);
        let capture = move || {
            let captured = scanner
                .capture(&root, &committed)
                .map_err(Error::local(&root));
            (scanner, captured)
        };
        let joined = tokio::task::spawn_blocking(capture).await;
        let (scanner, captured) = joined.map_err(|error| Error::new(Kind::Local, error))?;
        self.scanner = scanner;
        captured
    }
}
