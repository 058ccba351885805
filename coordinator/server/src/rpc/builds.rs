//! Admits only workers of one build at a time. Two builds may decode or round differently, which no checksum of the
//! weights would show, because all ranks apply the same gradients.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use tonic::Status;

/// The build of the workers that have a session. Once all have left, any build may follow.
#[derive(Debug, Default)]
pub(super) struct Builds(Mutex<Weak<String>>);

impl Builds {
    /// Admits a worker of `build`, and no other build until the result is dropped.
    pub(super) fn admit(&self, build: &str) -> Result<Arc<String>, Status> {
        let mut current = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let admitted = current.upgrade().unwrap_or_else(|| Arc::new(build.into()));
        if *admitted != build {
            return Err(Status::failed_precondition(format!(
                "this worker is of build {build}, and the others are of {admitted}: install one build on all machines"
            )));
        }
        *current = Arc::downgrade(&admitted);
        Ok(admitted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_build_is_refused_until_the_last_session_has_ended() {
        let builds = Builds::default();
        let mut sessions = vec![builds.admit("old").unwrap(), builds.admit("old").unwrap()];
        while !sessions.is_empty() {
            let refusal = builds.admit("new").unwrap_err();
            assert!(
                refusal
                    .message()
                    .contains("build new, and the others are of old")
            );
            sessions.pop();
        }
        let _new = builds.admit("new").unwrap();
        assert!(builds.admit("old").is_err());
    }
}
