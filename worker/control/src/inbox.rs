//! The training thread's queue of orders, and the step grant of the current epoch.

use std::collections::VecDeque;

use protocol::{SaveState, StepGrant};

use crate::orders::Order;

/// Whether the next training step may run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Grant {
    /// The step may run.
    Go,
    /// The step will not run, because another order is queued.
    Stop,
    /// A checkpoint must be uploaded before the step.
    Checkpoint,
    /// The coordinator has not granted the step yet.
    Wait,
}

/// The queue of orders that the session fills and the training thread consumes.
#[derive(Debug, Default)]
pub struct Inbox {
    orders: VecDeque<Order>,
    /// The generation and epoch of the plan that `granted` applies to.
    plan: (u64, u32),
    granted: u32,
}

impl Inbox {
    /// Queues an order. An epoch plan also sets the epoch's initial step grant.
    pub fn push(&mut self, order: Order) {
        if let Order::Plan(plan) = &order {
            self.plan = (plan.generation, plan.epoch);
            self.granted = plan.granted;
        }
        self.orders.push_back(order);
    }

    /// Raises the step grant of the current epoch. A stale grant for another plan is ignored.
    pub fn grant(&mut self, grant: StepGrant) {
        if (grant.generation, grant.epoch) == self.plan {
            self.granted = self.granted.max(grant.granted);
        }
    }

    pub fn pop(&mut self) -> Option<Order> {
        self.orders.pop_front()
    }

    pub fn orders(&self) -> impl Iterator<Item = &Order> {
        self.orders.iter()
    }

    /// Returns whether a queued order cancels the work in the current process group. Until the training
    /// thread takes that order, any store or group that it opens must be aborted.
    pub fn is_cancelled(&self) -> bool {
        self.orders.iter().any(|order| {
            matches!(
                order,
                Order::AbortGeneration(_) | Order::Scan | Order::Shutdown
            )
        })
    }

    /// Returns whether a rank that has completed `completed` steps of the current epoch may run another. A
    /// checkpoint order at the front of the queue is consumed.
    pub fn try_grant(&mut self, completed: u32) -> Grant {
        match self.orders.front() {
            Some(Order::SaveState(SaveState::Checkpoint)) => {
                self.orders.pop_front();
                Grant::Checkpoint
            }
            Some(_) => Grant::Stop,
            None if completed < self.granted => Grant::Go,
            None => Grant::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use protocol::EpochPlan;

    use super::*;

    #[test]
    fn a_grant_holds_for_its_plan_and_an_order_stops_the_epoch() {
        let mut inbox = Inbox::default();
        inbox.push(Order::Plan(Arc::new(EpochPlan {
            generation: 1,
            epoch: 2,
            completed: 0,
            samples: Vec::new(),
            local_counts: Vec::new(),
            global_counts: Vec::new(),
            neighbours: Vec::new(),
            lrs: protocol::GroupLrs::default(),
            lr_factors: Vec::new(),
            class_weights: Vec::new(),
            batch_weights: Vec::new(),
            batch_norm_samples: Vec::new(),
            adaptation_samples: Vec::new(),
            omitted_flips: [false; 2],
            validation: Vec::new(),
            granted: 1,
        })));
        assert!(matches!(inbox.pop(), Some(Order::Plan(_))));
        assert_eq!(inbox.try_grant(0), Grant::Go);
        let grant = |epoch| StepGrant {
            generation: 1,
            epoch,
            granted: 2,
        };
        inbox.grant(grant(1));
        assert_eq!(inbox.try_grant(1), Grant::Wait);
        inbox.grant(grant(2));
        assert_eq!(inbox.try_grant(1), Grant::Go);
        inbox.push(Order::SaveState(SaveState::Checkpoint));
        assert_eq!(inbox.try_grant(1), Grant::Checkpoint);
        assert_eq!(inbox.try_grant(1), Grant::Go);
        inbox.push(Order::SaveState(SaveState::Best(1)));
        assert_eq!(inbox.try_grant(1), Grant::Stop);
        assert!(!inbox.is_cancelled());
        inbox.push(Order::AbortGeneration(1));
        assert!(inbox.is_cancelled());
    }
}
