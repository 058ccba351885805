//! Gives work to a second thread, so that the training thread can wait for the GPU or answer its peers meanwhile.

use std::panic::resume_unwind;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use worker_control::TrainError;

use crate::probe::multilayer::Proceed;
use crate::trainer::failure::{catching, collective, environment};

/// The interval at which a long computation shows that it is alive, and looks whether it is still wanted.
pub(crate) const PULSE: Duration = Duration::from_millis(250);

/// Runs `background` on a thread of this `name` while the calling thread runs `foreground`, and waits for both.
pub(crate) fn side_by_side<A: Send, B>(
    name: &str,
    background: impl FnOnce() -> A + Send,
    foreground: impl FnOnce() -> B,
) -> Result<(A, B), TrainError> {
    thread::scope(|scope| {
        let other = (thread::Builder::new().name(name.into()))
            .spawn_scoped(scope, background)
            .map_err(|error| environment(format!("cannot start a thread: {error}")))?;
        let own = foreground();
        let other = other.join().unwrap_or_else(|panic| resume_unwind(panic));
        Ok((other, own))
    })
}

/// Runs `work` on a thread of its own, with so many `threads` of libtorch. One call into LAPACK can outlast any timeout
/// on a slow machine, so the calling thread stays free to `attend` at every [`PULSE`]. That is told whether the work is
/// done, and returns whether the wait is over. Its error returns at once, and ends the work at its next step.
pub(crate) fn attended<T: Send + 'static>(
    threads: usize,
    work: impl FnOnce(Proceed<'_>) -> Result<T, TrainError> + Send + 'static,
    mut attend: impl FnMut(bool) -> Result<bool, TrainError>,
) -> Result<T, TrainError> {
    let (sender, receiver) = mpsc::channel();
    let waiting = Arc::new(());
    let awaited = Arc::downgrade(&waiting);
    let compute = move || {
        tch::set_num_threads(threads as i32);
        let proceed = || {
            awaited
                .upgrade()
                .map(drop)
                .ok_or_else(|| collective("nobody waits for the result"))
        };
        let _ = sender.send(catching(|| work(&proceed)));
    };
    let spawned = thread::Builder::new().name("fit".into()).spawn(compute);
    spawned.map_err(|error| environment(format!("cannot start a thread: {error}")))?;
    let result = loop {
        match receiver.recv_timeout(PULSE) {
            Ok(result) => break result?,
            Err(_) => attend(false)?,
        };
    };
    while !attend(true)? {}
    Ok(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn threads() -> usize {
        tch::get_num_threads() as usize
    }

    #[test]
    fn work_without_steps_is_attended_and_its_result_waits_for_the_peers() {
        let (finish, may_finish) = mpsc::channel();
        let work = move |_: Proceed<'_>| Ok(may_finish.recv().is_ok());
        let mut calls = [0, 0];
        let attend = |is_done| {
            calls[usize::from(is_done)] += 1;
            if calls == [2, 0] {
                finish.send(()).unwrap();
            }
            Ok(calls[1] == 3)
        };
        assert_eq!(attended(threads(), work, attend), Ok(true));
        assert_eq!(calls[1], 3);
    }

    #[test]
    fn an_abort_does_not_wait_for_the_work_which_ends_at_its_next_step() {
        let ((go_on, may_go_on), (tell, told)) = (mpsc::channel(), mpsc::channel());
        let work = move |proceed: Proceed<'_>| {
            may_go_on.recv().unwrap();
            tell.send(proceed()).unwrap();
            Ok(())
        };
        let aborted = attended(threads(), work, |_| Err(collective("aborted")));
        assert_eq!(aborted, Err(collective("aborted")));
        go_on.send(()).unwrap();
        assert!(told.recv().unwrap().is_err());
    }
}
