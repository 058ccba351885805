//! Tests of the GPU code paths, on the fake GPU.

mod aborted_collectives;
mod device_faults;
mod doctor;
mod fake_gpu;
mod fake_gpu_steps;
mod first_step;
mod fused_kernels;
mod gpu_check;
mod graph_replay;
mod input_pipeline;
mod large_data;
mod library_errors;
mod load;
mod workers;
