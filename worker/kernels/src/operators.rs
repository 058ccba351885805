//! Calls ATen operators by name, as `torch.ops.aten` does.

use std::ffi::c_void;

use tch::{Device, Tensor};
use torch_sys::C_tensor;

use crate::error::{Context, Error};
use crate::ffi::{self, ArgumentKind, OperatorArgument};

/// An argument of an operator. It is converted to the type in the operator's schema.
#[derive(Debug, Clone)]
#[allow(missing_docs, reason = "the variants are the types of a schema")]
pub enum Value<'a> {
    None,
    Bool(bool),
    Int(i64),
    Float(f64),
    Text(&'a str),
    Tensor(&'a Tensor),
    List(Vec<Value<'a>>),
    Dtype(Dtype),
    Device(Device),
}

impl<'a> Value<'a> {
    /// Returns the tensor, if this is one.
    pub fn tensor(&self) -> Option<&'a Tensor> {
        match self {
            Self::Tensor(tensor) => Some(tensor),
            _ => None,
        }
    }

    /// Returns the value of an integer or a float.
    pub fn number(&self) -> Option<f64> {
        match *self {
            Self::Int(value) => Some(value as f64),
            Self::Float(value) => Some(value),
            _ => None,
        }
    }

    /// Returns the items of a list of integers.
    pub fn integers(&self) -> Option<Vec<i64>> {
        let integer = |item: &Self| match item {
            Self::Int(value) => Some(*value),
            _ => None,
        };
        match self {
            Self::List(items) => items.iter().map(integer).collect(),
            _ => None,
        }
    }
}

/// A dtype, with its number in `c10::ScalarType`.
#[derive(Debug, Clone, Copy)]
#[allow(missing_docs, reason = "the variants have PyTorch's names")]
pub enum Dtype {
    Uint8 = 0,
    Int32 = 3,
    Int64 = 4,
    Float16 = 5,
    Float32 = 6,
    Float64 = 7,
    Bool = 11,
    Bfloat16 = 15,
}

/// Calls an overload such as `add.Tensor` or `relu.default`, and returns all tensors of its result. Arguments that are
/// missing at the end take their defaults. The caller decides which operators untrusted input may name.
///
/// # Errors
/// [`Error::Failed`] if there is no such operator, if an argument has the wrong type, or if the operator fails.
pub fn call(name: &str, arguments: &[Value<'_>]) -> Result<Vec<Tensor>, Error> {
    unsafe extern "C" fn receive(results: *mut c_void, tensor: *mut C_tensor) {
        // SAFETY: the context is the vector below, and the shim hands over a new tensor.
        unsafe { (*results.cast::<Vec<Tensor>>()).push(Tensor::from_ptr(tensor)) }
    }
    let (mut lists, mut results) = (Lists::default(), Vec::<Tensor>::new());
    let name = lists.encode(&Value::Text(name));
    let arguments = lists.encode_all(arguments);
    // SAFETY: the encoded arguments point into the borrowed values and into `lists`, which outlive the call.
    unsafe { ffi::kernels_call_operator(&name, &arguments, receive, (&raw mut results).cast()) }
        .context("the operator")?;
    Ok(results)
}

/// Owns the items of encoded lists. They keep their addresses when a list is added.
#[derive(Default)]
struct Lists(Vec<Vec<OperatorArgument>>);

impl Lists {
    fn encode(&mut self, value: &Value<'_>) -> OperatorArgument {
        match *value {
            Value::None => plain(ArgumentKind::None, 0),
            Value::Bool(value) => plain(ArgumentKind::Bool, value.into()),
            Value::Int(value) => plain(ArgumentKind::Int, value),
            Value::Float(real) => OperatorArgument {
                real,
                ..plain(ArgumentKind::Float, 0)
            },
            Value::Text(text) => OperatorArgument {
                pointer: text.as_ptr().cast(),
                ..plain(ArgumentKind::Text, text.len() as i64)
            },
            Value::Tensor(tensor) => OperatorArgument {
                pointer: tensor.as_ptr().cast(),
                ..plain(ArgumentKind::Tensor, 0)
            },
            Value::List(ref items) => self.encode_all(items),
            Value::Dtype(dtype) => plain(ArgumentKind::Dtype, dtype as i64),
            Value::Device(Device::Cuda(index)) => plain(ArgumentKind::Device, index as i64),
            Value::Device(_) => plain(ArgumentKind::Device, -1),
        }
    }

    fn encode_all(&mut self, values: &[Value<'_>]) -> OperatorArgument {
        let items = Vec::from_iter(values.iter().map(|value| self.encode(value)));
        let pointer = items.as_ptr().cast();
        self.0.push(items);
        OperatorArgument {
            pointer,
            ..plain(ArgumentKind::List, values.len() as i64)
        }
    }
}

fn plain(kind: ArgumentKind, integer: i64) -> OperatorArgument {
    OperatorArgument {
        kind,
        integer,
        real: 0.0,
        pointer: std::ptr::null(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_follow_the_schema_and_results_are_differentiable() {
        let x = Tensor::from_slice(&[1_f32, 2.0, 3.0]).set_requires_grad(true);
        let sizes = Value::List(vec![Value::Int(1), Value::Int(2)]);
        let parts = call("split_with_sizes.default", &[Value::Tensor(&x), sizes]).unwrap();
        let scaled = call("mul.Tensor", &[Value::Tensor(&parts[1]), Value::Float(0.5)]).unwrap();
        assert_eq!(scaled[0].kind(), tch::Kind::Float);
        scaled[0].sum(None).backward();
        assert_eq!(Vec::<f32>::try_from(x.grad()).unwrap(), [0.0, 0.5, 0.5]);
        for (name, second, cause) in [
            ("to.dtype", Value::Int(99), "must have the type"),
            (
                "permute.default",
                Value::List(vec![Value::None]),
                "must have the type",
            ),
            ("relu.default", Value::None, "at most 1"),
            ("transpose.int", Value::Int(0), "needs the argument dim1"),
        ] {
            let error = call(name, &[Value::Tensor(&x), second]).unwrap_err();
            assert!(error.to_string().contains(cause), "{error}");
        }
    }
}
