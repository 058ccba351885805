//! Adam and AdamW for all parameter groups in one launch.

use kernels::{AdamOptions, Error};
use tch::{Kind, Tensor};

use crate::launch::{Address, Kernels, THREADS, blocks, int, refused};

/// As in `kernels.cu`.
const PARAMETERS_PER_LAUNCH: usize = 192;
const VALUES_PER_BLOCK: i64 = 4 * THREADS;

/// A parameter with its optimizer state, as for [`kernels::adam_step`]. All tensors are float32 on the GPU.
#[derive(Debug)]
pub struct AdamParameter<'a> {
    /// The parameter, its gradient, `exp_avg` and `exp_avg_sq`. They are dense, and have the same order in memory.
    pub tensors: [Tensor; 4],
    /// The number of steps so far.
    pub step: &'a Tensor,
    /// The learning rate, as one value.
    pub learning_rate: &'a Tensor,
    /// Only the weight decay may differ between the parameters of a step.
    pub options: &'a AdamOptions,
}

#[derive(Clone, Copy, Default)]
#[repr(C)]
struct Entry {
    tensors: [Address; 4],
    step: Address,
    learning_rate: Address,
    size: i32,
    first_block: i32,
    penalty: f32,
    decay: f32,
}

#[repr(C)]
struct Adam {
    parameters: [Entry; PARAMETERS_PER_LAUNCH],
    found_inf: Address,
    count: i32,
    rest1: f32,
    rest2: f32,
    epsilon: f32,
}

impl Kernels {
    /// Runs one step, unless `found_inf` is not 0. Only the kernels for float32 have it.
    ///
    /// # Errors
    /// [`Error::Refused`] if a tensor is not as [`AdamParameter`] describes it.
    pub fn adam(
        self,
        parameters: &[AdamParameter<'_>],
        found_inf: Option<&Tensor>,
    ) -> Result<(), Error> {
        let found_inf = found_inf.map(|flag| self.values(flag, Kind::Float, 1));
        let found_inf = found_inf.transpose()?.unwrap_or_default();
        for parameters in parameters.chunks(PARAMETERS_PER_LAUNCH) {
            let options = parameters[0].options;
            let mut argument = Adam {
                parameters: [Entry::default(); PARAMETERS_PER_LAUNCH],
                found_inf,
                count: parameters.len() as i32,
                rest1: (1.0 - options.beta1) as f32,
                rest2: (1.0 - options.beta2) as f32,
                epsilon: options.epsilon as f32,
            };
            let mut all_blocks = 0;
            for (entry, parameter) in argument.parameters.iter_mut().zip(parameters) {
                *entry = self.entry(parameter, int(all_blocks)?)?;
                all_blocks += blocks(entry.size.into(), VALUES_PER_BLOCK);
            }
            // SAFETY: every tensor was checked for its parameter's size.
            unsafe {
                self.launch("adam_count", [1, 1, 1], &argument)?;
                self.launch("adam_update", [all_blocks, 1, 1], &argument)?;
            }
        }
        Ok(())
    }

    fn entry(self, parameter: &AdamParameter<'_>, first_block: i32) -> Result<Entry, Error> {
        let (values, options) = (&parameter.tensors[0], parameter.options);
        let (size, strides) = (values.size(), values.stride());
        let mut order = Vec::from_iter(0..size.len() as i64);
        order.sort_by_key(|dim| -strides[*dim as usize]);
        let mut tensors = [Address::default(); 4];
        for (address, tensor) in tensors.iter_mut().zip(&parameter.tensors) {
            if tensor.size() != size {
                return Err(refused(&format!("it needs the size {size:?}"), tensor));
            }
            *address = self.values(&tensor.permute(&order), Kind::Float, values.numel() as i64)?;
        }
        let (penalty, decay) = match options.decoupled {
            true => (0.0, options.weight_decay as f32),
            false => (options.weight_decay as f32, 0.0),
        };
        Ok(Entry {
            tensors,
            step: self.values(parameter.step, Kind::Float, 1)?,
            learning_rate: self.values(parameter.learning_rate, Kind::Float, 1)?,
            size: int(values.numel() as i64)?,
            first_block,
            penalty,
            decay,
        })
    }
}
