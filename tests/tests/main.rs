//! End-to-end tests on real processes. They form one test binary, because linking takes longer than compiling
//! any one of them.

mod admission;
mod agreement;
mod architecture;
mod archives;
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
mod fake_gpu;
mod fake_gpu_steps;
mod faults;
mod frozen;
mod gpu_check;
mod log_format;
mod manual_workers;
mod membership;
mod orchestration;
mod predict;
mod quick_start;
mod recovery;
mod released;
mod run_end;
mod separate_hosts;
mod slow_disk;
mod stalled;
mod traces;
mod twins;
mod unequal;
mod weights;
