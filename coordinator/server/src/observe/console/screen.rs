//! The thread that writes the console output. If the output blocks, as a pipe to a pager can, only this
//! thread waits.

use std::io::{self, IsTerminal, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};

/// The capacity of the output queue, in lines. Further lines are dropped.
const QUEUE_CAPACITY: usize = 16_384;
/// The queue length at which progress updates are dropped.
const PROGRESS_BACKLOG: usize = 16;
/// The timeout for flushing the queued lines when the program exits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) enum Line {
    /// A permanent line of text. It may be dropped if it is sent as a progress update.
    Text(String),
    /// A line that goes only to the log.
    Log(String),
    /// The new text of the progress bar, which replaces the previous text.
    Bar(String),
    NoBar,
}

/// The sending end of the output queue. Dropping it waits, with a timeout, until the queue is flushed.
#[derive(Debug)]
pub(super) struct Lines {
    sender: Option<SyncSender<Line>>,
    waiting: Arc<AtomicUsize>,
    /// A channel that disconnects when the output thread exits.
    ended: Receiver<()>,
}

impl Lines {
    pub(super) fn start(screen: Screen) -> io::Result<Self> {
        let (sender, lines) = sync_channel(QUEUE_CAPACITY);
        let (end, ended) = sync_channel(1);
        let waiting = Arc::new(AtomicUsize::new(0));
        let written = Arc::clone(&waiting);
        std::thread::Builder::new()
            .name("terminal".to_owned())
            .spawn(move || {
                let _end = end;
                screen.run(&lines, &written);
            })?;
        Ok(Self {
            sender: Some(sender),
            waiting,
            ended,
        })
    }

    /// Queues a progress update, or drops it if the output is lagging.
    pub(super) fn send_progress(&self, line: Line) {
        if self.waiting.load(Ordering::Relaxed) < PROGRESS_BACKLOG {
            self.send(line);
        }
    }

    pub(super) fn send(&self, line: Line) {
        // Increment before the thread can receive the line, so that the counter never underflows.
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let sent = self.sender.as_ref().map(|to| to.try_send(line));
        if !matches!(sent, Some(Ok(()))) {
            self.waiting.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Drop for Lines {
    fn drop(&mut self) {
        self.sender = None;
        // The expected result is a disconnection error, which means that the thread has exited.
        let _ = self.ended.recv_timeout(FLUSH_TIMEOUT);
    }
}

static IS_STDOUT_RESERVED: AtomicBool = AtomicBool::new(false);

/// Sends all further text for people to standard error, so that standard output has only a result for programs.
pub fn reserve_stdout() {
    IS_STDOUT_RESERVED.store(true, Ordering::Relaxed);
}

/// Returns the stream for results that people read.
pub fn text_output() -> Box<dyn Write + Send> {
    match IS_STDOUT_RESERVED.load(Ordering::Relaxed) {
        true => Box::new(io::stderr()),
        false => Box::new(io::stdout()),
    }
}

pub(super) fn is_text_on_terminal() -> bool {
    IS_STDOUT_RESERVED.load(Ordering::Relaxed) || io::stdout().is_terminal()
}

pub(super) enum Out {
    Text(Box<dyn Write + Send>),
    /// Lines are emitted as log events, in the configured log format.
    Log,
}

impl Out {
    pub(super) fn new(is_log: bool) -> Self {
        match is_log {
            true => Self::Log,
            false => Self::Text(text_output()),
        }
    }
}

pub(super) struct Screen {
    pub(super) bars: MultiProgress,
    pub(super) bar: Option<ProgressBar>,
    pub(super) out: Out,
    /// Whether the lines and the progress bar are written to the same terminal.
    pub(super) shared: bool,
}

impl Screen {
    fn run(mut self, lines: &Receiver<Line>, waiting: &AtomicUsize) {
        for line in lines {
            match line {
                Line::Text(line) => self.say(&line),
                Line::Log(line) => {
                    tracing::info!(target: "coordinator::observe::console::screen", "{line}")
                }
                Line::Bar(text) => self.draw(text),
                Line::NoBar => self.clear(),
            }
            waiting.fetch_sub(1, Ordering::Relaxed);
        }
        self.clear();
    }

    fn say(&mut self, line: &str) {
        let out = match &mut self.out {
            Out::Text(out) => out,
            Out::Log => {
                return tracing::info!(target: "coordinator::observe::console::screen", "{line}");
            }
        };
        // A closed pipe, as with `| head`, must not end the run.
        let mut write = || drop(writeln!(out, "{line}").and_then(|()| out.flush()));
        if self.shared {
            self.bars.suspend(write);
        } else {
            // A blocked write that held the progress bar's lock would also block logging.
            write();
        }
    }

    fn draw(&mut self, text: String) {
        let bar = self.bar.get_or_insert_with(|| {
            let style = ProgressStyle::with_template("{wide_msg}");
            let style = style.unwrap_or_else(|_| ProgressStyle::default_spinner());
            self.bars.add(ProgressBar::new_spinner().with_style(style))
        });
        bar.set_message(text);
    }

    fn clear(&mut self) {
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
            self.bars.remove(&bar);
        }
    }
}
