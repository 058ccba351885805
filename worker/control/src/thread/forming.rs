//! Joining a process group, and receiving the initial training state that all ranks share.

use protocol::{Assignment, Origin, Report};

use super::{Activity, Control};
use crate::orders::TrainError;
use crate::task::{State, Task};

impl<S: State> Control<S> {
    /// Handles an assignment. The source rank loads a checkpoint before it joins the group, because the other
    /// ranks would otherwise wait for the download in a collective, which has a timeout.
    pub(super) fn assigned(&mut self, assignment: Assignment) {
        if assignment.origin != Origin::Checkpoint || !assignment.is_source() {
            return self.join(assignment);
        }
        if self.state.is_none() {
            self.create(false);
        }
        let task = Task::LoadCheckpoint(assignment.clone());
        self.queue.push_back(task);
        self.doing = Activity::Loading(assignment);
    }

    /// Joins the group after the checkpoint has loaded. The state is kept even if the group never forms.
    pub(super) fn loaded(&mut self, assignment: Assignment) {
        self.incomplete = false;
        self.join(assignment);
    }

    fn join(&mut self, assignment: Assignment) {
        self.queue.push_back(Task::Rendezvous(assignment.clone()));
        self.doing = Activity::Rendezvous(assignment);
    }

    /// Queues the creation of a training state, which is incomplete until it is loaded or broadcast.
    fn create(&mut self, pretrained: bool) {
        self.incomplete = true;
        self.queue.push_back(Task::Create { pretrained });
    }

    /// Queues the state broadcast once all ranks have joined. Unless training starts afresh, an existing
    /// state is kept until the new one has arrived completely.
    pub(super) fn joined(&mut self, assignment: Assignment) {
        self.prepared = true;
        if assignment.origin == Origin::Fresh {
            self.state = None;
        }
        let source = assignment.is_source();
        if self.state.is_none() {
            if source && assignment.origin == Origin::Retained {
                let message = "this rank has to broadcast a state that it does not have".to_owned();
                return self.end(Err(TrainError::Internal(message)));
            }
            self.create(source && assignment.origin == Origin::Fresh);
        }
        self.queue.push_back(Task::Broadcast(assignment.clone()));
        self.doing = Activity::Broadcasting(assignment);
    }

    /// Advances the source rank's state if the coordinator completed an epoch whose result never reached this
    /// worker.
    pub(super) fn catch_up(&mut self, assignment: &Assignment) {
        if let Some(state) = &mut self.state
            && assignment.is_source()
            && assignment.position.epoch > state.position().epoch
        {
            state.next_epoch();
        }
    }

    /// Checks the position of the broadcast state, and reports that the group is ready.
    pub(super) fn received(&mut self, assignment: &Assignment) {
        let at = self.state.as_ref().map(State::position);
        if at != Some(assignment.position) {
            return self.end(Err(TrainError::Internal(format!(
                "generation {} begins at {:?}, but its state is at {at:?}",
                assignment.generation, assignment.position
            ))));
        }
        self.incomplete = false;
        self.generation = Some(assignment.generation);
        self.report(Report::GroupReady {
            generation: assignment.generation,
        });
    }
}
