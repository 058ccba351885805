//! Copies the output of the workers to the launcher's stderr, in whole lines that name their local rank. This
//! includes what NCCL and libtorch print.

use std::io::{self, BufRead, BufReader, PipeWriter, Read, Write};
use std::time::Duration;

use common::logging::Stderr;
use tokio::sync::oneshot;

/// The length in bytes at which a line is split.
const LONGEST_LINE: u64 = 64 << 10;
/// How long to wait for the last lines of a process that has exited, if stderr blocks.
const LAST_LINES: Duration = Duration::from_secs(2);

/// The handle of the thread that copies the output of one process.
#[derive(Debug)]
pub(super) struct Relay(oneshot::Receiver<()>);

impl Relay {
    /// Starts the thread, and returns the pipe from which it reads.
    pub(super) fn start(local_rank: u32, json: bool) -> io::Result<(Self, PipeWriter)> {
        let (reader, writer) = io::pipe()?;
        let (running, ended) = oneshot::channel();
        std::thread::Builder::new().spawn(move || {
            let (mut reader, mut line) = (BufReader::new(reader), Vec::new());
            while let Ok(1..) = (&mut reader)
                .take(LONGEST_LINE)
                .read_until(b'\n', &mut line)
            {
                let text = labelled(String::from_utf8_lossy(&line).trim_end(), local_rank, json);
                // `Stderr` ignores errors.
                let _ = Stderr.write_all(text.as_bytes());
                line.clear();
            }
            drop(running);
        })?;
        Ok((Self(ended), writer))
    }

    /// Waits until all output of the process, which has exited, is copied.
    pub(super) async fn finish(self) {
        let _ = tokio::time::timeout(LAST_LINES, self.0).await;
    }
}

/// Adds the local rank and a line break to `line`. With `json`, plain text becomes a JSON object.
fn labelled(line: &str, local_rank: u32, json: bool) -> String {
    if !json {
        return format!("[local rank {local_rank}] {line}\n");
    }
    let is_json = || serde_json::from_str::<serde::de::IgnoredAny>(line).is_ok();
    if line.starts_with("{\"") && is_json() {
        return format!("{{\"local_rank\":{local_rank},{}\n", &line[1..]);
    }
    let wrapped = serde_json::json!({ "local_rank": local_rank, "message": line });
    format!("{wrapped}\n")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn every_line_names_its_local_rank_in_the_format_of_the_log() {
        assert_eq!(labelled("joined", 3, false), "[local rank 3] joined\n");
        let parsed = |line| serde_json::from_str::<Value>(&labelled(line, 3, true)).unwrap();
        let logged = parsed(r#"{"level":"INFO"}"#);
        assert_eq!(logged, json!({ "local_rank": 3, "level": "INFO" }));
        for plain in ["NCCL WARN \"x\"", r#"{"cut":"sho"#, "{}", ""] {
            assert_eq!(parsed(plain), json!({ "local_rank": 3, "message": plain }));
        }
    }
}
