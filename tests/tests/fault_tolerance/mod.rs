//! Tests of failures of processes and disks, and of stopping and resuming a run.

mod agreement;
mod continued;
mod disk_faults;
mod faults;
mod membership;
mod ownership;
mod paused;
mod recovery;
mod run_end;
mod slow_disk;
mod stalled;
