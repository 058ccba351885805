//! End-to-end tests on real processes. They form one test binary, because linking takes longer than compiling
//! any one of them.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::unwrap_used,
    reason = "a test fails by panicking"
)]

mod admission;
mod agreement;
mod architecture;
mod archives;
mod auto_recipe;
mod backbones;
mod bad_input;
mod changed_files;
mod check;
mod continued;
mod data_from_coordinator;
mod determinism;
mod disk_faults;
mod divided_data;
mod docs;
mod doctor;
mod fake_gpu;
mod fake_gpu_steps;
mod faults;
mod frozen;
mod gpu_check;
mod graph_replay;
mod input_pipeline;
mod launcher;
mod layouts;
mod lineage;
mod log_format;
mod manual_workers;
mod membership;
mod orchestration;
mod own_models;
mod packaged;
mod paused;
mod predict;
mod predict_tasks;
mod preprocessing;
mod quick_start;
mod recovery;
mod released;
mod run_end;
mod separate_hosts;
mod slow_disk;
mod splits;
mod stalled;
mod streaming;
mod summary;
mod tasks;
mod traces;
mod twins;
mod unequal;
mod weights;
