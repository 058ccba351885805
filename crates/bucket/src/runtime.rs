//! Lets synchronous code call the asynchronous object storage client, through Tokio runtimes (event loops with thread
//! pools).
//!
//! The Tokio runtimes are never shut down, because that would wait for cancelled HTTP requests to finish.
//! `Runtime::shutdown_background` does not wait, but it detaches the runtime's threads just as they exit, and glibc's
//! `pthread_detach` can then read a thread's unmapped stack and crash the process.

use std::io;
use std::sync::{LazyLock, mpsc};

use tokio::runtime::{Builder, Runtime};

use crate::{Error, Kind};

// Each request occupies one of a runtime's limited threads. Data sets have a runtime of their own, so that their
// downloads cannot delay the renewal of a lease.
static GENERAL: LazyLock<io::Result<Runtime>> = LazyLock::new(|| start("bucket"));
static DATA: LazyLock<io::Result<Runtime>> = LazyLock::new(|| start("bucket-data"));

fn start(thread_name: &str) -> io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name(thread_name)
        .enable_time()
        .build()
}

fn local_error(error: impl std::error::Error) -> Error {
    Error::new(Kind::Local, error)
}

/// Runs the asynchronous `task` and returns its result. It uses a new thread, because the calling thread may already
/// run an event loop, and Tokio does not allow nested ones.
/// HTTP requests that the task has cancelled, as after a timeout, may still be in flight when this function returns.
pub fn block_on<T: Send, E: From<Error> + Send>(
    task: impl AsyncFnOnce() -> Result<T, E> + Send,
) -> Result<T, E> {
    let runtime = GENERAL.as_ref().map_err(local_error)?;
    let joined = std::thread::scope(|scope| scope.spawn(|| runtime.block_on(task())).join());
    joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Runs an asynchronous `task` that lists or downloads a data set's objects, and returns its result. The data loader
/// calls this for each download, so it reuses one background thread, whereas [`block_on`] starts a new one.
pub(crate) fn wait_for<T: Send + 'static>(
    task: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<T, Error> {
    let runtime = DATA.as_ref().map_err(local_error)?;
    let (reply, answer) = mpsc::channel();
    runtime.spawn(async move { reply.send(task.await).is_ok() });
    answer.recv().map_err(local_error)?
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::runtime::Handle;

    use super::*;

    #[tokio::test]
    async fn the_end_of_a_task_does_not_shut_its_runtime_down() {
        let runtime = block_on(async || Ok::<_, Error>(Handle::current())).unwrap();
        assert!(runtime.spawn_blocking(|| ()).await.is_ok());
    }

    #[tokio::test]
    async fn an_abandoned_request_does_not_delay_the_caller() {
        let (reply, replies) = mpsc::channel();
        let receive = move || replies.recv_timeout(Duration::from_secs(600));
        let request = block_on(async || Ok::<_, Error>(tokio::task::spawn_blocking(receive)));
        reply.send("late").unwrap();
        assert_eq!(request.unwrap().await.unwrap(), Ok("late"));
    }
}
