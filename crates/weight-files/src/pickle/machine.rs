//! The stack machine that interprets a pickle's opcodes.
//!
//! Containers live in a heap and values refer to them by index, so copying a value is cheap, cycles are
//! harmless and nothing recurses, however deeply a file nests. Each opcode creates at most one object and
//! moves values into it, so memory stays proportional to the file size.
//!
//! Checkpoints hold more than tensors, such as arguments, optimizer state and timestamps. The classes of such
//! objects are never resolved: each becomes [`Value::Other`], which discards whatever is stored in it.

use std::collections::HashMap;

use super::torch::{Global, StorageRef, TensorRef};
use super::{PickleError, Problem};

/// A value on the pickle stack. Strings borrow from the file.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Value<'a> {
    /// Any value that is irrelevant to tensors: `None`, floats, bytes and objects of unknown classes.
    Other,
    Bool,
    Int(i64),
    Text(&'a str),
    Global(Global),
    Object(usize),
    Mark,
}

#[derive(Debug)]
pub(super) enum Object<'a> {
    Tuple(Vec<Value<'a>>),
    List(Vec<Value<'a>>),
    Dict(Vec<(Value<'a>, Value<'a>)>),
    Storage(StorageRef<'a>),
    Tensor(TensorRef<'a>),
}

#[derive(Debug, Default)]
pub(super) struct Heap<'a> {
    pub(super) objects: Vec<Object<'a>>,
    /// The error for the first unsupported global in the pickle. It is reported only if parsing fails or
    /// finds no tensors.
    pub(super) foreign: Option<PickleError>,
}

impl<'a> Heap<'a> {
    pub(super) fn get(&self, value: Value<'a>) -> Option<&Object<'a>> {
        match value {
            Value::Object(index) => self.objects.get(index),
            _ => None,
        }
    }

    fn get_mut(&mut self, value: Value<'a>) -> Option<&mut Object<'a>> {
        match value {
            Value::Object(index) => self.objects.get_mut(index),
            _ => None,
        }
    }

    pub(super) fn tuple(&self, value: Value<'a>) -> Option<&[Value<'a>]> {
        match self.get(value) {
            Some(Object::Tuple(items)) => Some(items),
            _ => None,
        }
    }

    pub(super) fn is_dict(&self, value: Value<'a>) -> bool {
        matches!(self.get(value), Some(Object::Dict(_)))
    }

    /// Takes the items out of a dict, and leaves it empty.
    pub(super) fn take_dict(&mut self, value: Value<'a>) -> Option<Vec<(Value<'a>, Value<'a>)>> {
        match self.get_mut(value)? {
            Object::Dict(items) => Some(std::mem::take(items)),
            _ => None,
        }
    }

    pub(super) fn add(&mut self, object: Object<'a>) -> Value<'a> {
        self.objects.push(object);
        Value::Object(self.objects.len() - 1)
    }
}

const EMPTY_STACK: Problem = Problem::Malformed("an empty stack");

#[derive(Default)]
pub(super) struct Machine<'a> {
    /// The bytes of the program that have not been read.
    rest: &'a [u8],
    /// The byte offset of the current opcode.
    opcode: usize,
    stack: Vec<Value<'a>>,
    memo: HashMap<u32, Value<'a>>,
    heap: Heap<'a>,
}

impl<'a> Machine<'a> {
    /// Runs the pickle until STOP, and returns the heap and the value on top of the stack.
    pub(super) fn run(program: &'a [u8]) -> Result<(Heap<'a>, Value<'a>), PickleError> {
        let mut machine = Self {
            rest: program,
            ..Self::default()
        };
        loop {
            machine.opcode = program.len() - machine.rest.len();
            match machine.step() {
                Ok(None) => {}
                Ok(Some(result)) => return Ok((machine.heap, result)),
                Err(problem) => {
                    let offset = machine.opcode;
                    let foreign = machine.heap.foreign;
                    return Err(foreign.unwrap_or(PickleError { offset, problem }));
                }
            }
        }
    }

    /// Executes one opcode. Returns the pickle's result if the opcode is STOP.
    fn step(&mut self) -> Result<Option<Value<'a>>, Problem> {
        let [opcode] = self.array()?;
        let pushed = match opcode {
            b'.' => return self.pop().map(Some),
            // PROTO and FRAME do not affect the stack.
            0x80 => return self.array::<1>().map(|_| None),
            0x95 => return self.array::<8>().map(|_| None),
            // BINPUT, LONG_BINPUT, MEMOIZE.
            b'q' => return self.byte().and_then(|slot| self.memoise(slot.into())),
            b'r' => return self.long().and_then(|slot| self.memoise(slot)),
            0x94 => return self.memoise(self.memo.len() as u32),
            // APPEND, APPENDS, SETITEM, SETITEMS, BUILD.
            b'a' => return self.pop().and_then(|item| self.append(vec![item])),
            b'e' => return self.split_at_mark().and_then(|items| self.append(items)),
            b's' => {
                let (value, key) = (self.pop()?, self.pop()?);
                return self.set(vec![key, value]);
            }
            b'u' => return self.split_at_mark().and_then(|items| self.set(items)),
            b'b' => return self.build(),
            // ADDITEMS, POP, POP_MARK.
            0x90 | b'1' => return self.split_at_mark().map(|_| None),
            b'0' => return self.pop().map(|_| None),
            // NONE, NEWTRUE, NEWFALSE, BINFLOAT.
            b'N' => Value::Other,
            0x88 | 0x89 => Value::Bool,
            b'G' => self.array::<8>().map(|_| Value::Other)?,
            // BININT1, BININT2, BININT, LONG1.
            b'K' => Value::Int(self.byte()?.into()),
            b'M' => Value::Int(u16::from_le_bytes(self.array()?).into()),
            b'J' => Value::Int(i32::from_le_bytes(self.array()?).into()),
            0x8a => self.long_integer()?,
            // SHORT_BINUNICODE, BINUNICODE, BINUNICODE8.
            0x8c => Value::Text(utf8(self.counted(1)?)?),
            b'X' => Value::Text(utf8(self.counted(4)?)?),
            0x8d => Value::Text(utf8(self.counted(8)?)?),
            // BINGET, LONG_BINGET.
            b'h' => self.byte().and_then(|slot| self.recall(slot.into()))?,
            b'j' => self.long().and_then(|slot| self.recall(slot))?,
            // MARK, EMPTY_TUPLE, TUPLE1 to TUPLE3, TUPLE, EMPTY_LIST, EMPTY_DICT.
            b'(' => Value::Mark,
            b')' => self.heap.add(Object::Tuple(Vec::new())),
            0x85..=0x87 => self.last(usize::from(opcode - 0x84))?,
            b't' => {
                let items = self.split_at_mark()?;
                self.heap.add(Object::Tuple(items))
            }
            b']' => self.heap.add(Object::List(Vec::new())),
            b'}' => self.heap.add(Object::Dict(Vec::new())),
            // GLOBAL, STACK_GLOBAL, BINPERSID, REDUCE and NEWOBJ.
            b'c' => {
                let (module, name) = (self.line()?, self.line()?);
                self.global(module, name)
            }
            0x93 => match (self.pop()?, self.pop()?) {
                (Value::Text(name), Value::Text(module)) => self.global(module, name),
                _ => return Err(Problem::Malformed("a global without a name")),
            },
            b'Q' => {
                let id = self.pop()?;
                persistent(&mut self.heap, id)?
            }
            b'R' | 0x81 => {
                let (arguments, function) = (self.pop()?, self.pop()?);
                reduce(&mut self.heap, function, arguments)?
            }
            other => self.foreign(other)?,
        };
        self.stack.push(pushed);
        Ok(None)
    }

    /// Executes an opcode that only non-tensor objects need, and discards its data.
    fn foreign(&mut self, opcode: u8) -> Result<Value<'a>, Problem> {
        match opcode {
            // SHORT_BINBYTES; BINBYTES, LONG4; BINBYTES8, BYTEARRAY8.
            b'C' => _ = self.counted(1)?,
            b'B' | 0x8b => _ = self.counted(4)?,
            0x8e | 0x96 => _ = self.counted(8)?,
            // EMPTY_SET, FROZENSET, NEWOBJ_EX.
            0x8f => {}
            0x91 => drop(self.split_at_mark()?),
            0x92 => {
                for _ in 0..3 {
                    self.pop()?;
                }
            }
            other => return Err(Problem::Opcode(other)),
        }
        Ok(Value::Other)
    }

    fn global(&mut self, module: &str, name: &str) -> Value<'a> {
        match Global::named(module, name) {
            Ok(global) => Value::Global(global),
            Err(problem) => {
                let offset = self.opcode;
                let first = &mut self.heap.foreign;
                first.get_or_insert(PickleError { offset, problem });
                Value::Other
            }
        }
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], Problem> {
        self.rest.split_off(..length).ok_or(Problem::CutOff)
    }

    /// Reads a little-endian length of `width` bytes, and then that many bytes.
    fn counted(&mut self, width: usize) -> Result<&'a [u8], Problem> {
        let mut length = [0; 8];
        length[..width].copy_from_slice(self.take(width)?);
        self.take(usize::try_from(u64::from_le_bytes(length)).map_err(|_| Problem::CutOff)?)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Problem> {
        self.take(N)?.try_into().map_err(|_| Problem::CutOff)
    }

    fn byte(&mut self) -> Result<u8, Problem> {
        self.array().map(|[byte]| byte)
    }

    fn long(&mut self) -> Result<u32, Problem> {
        self.array().map(u32::from_le_bytes)
    }

    /// Reads a LONG1 integer in little-endian two's complement. Tensors need at most eight bytes, so a longer
    /// one becomes [`Value::Other`].
    fn long_integer(&mut self) -> Result<Value<'a>, Problem> {
        let bytes = self.counted(1)?;
        if bytes.len() > 8 {
            return Ok(Value::Other);
        }
        let negative = bytes.last().is_some_and(|last| last & 0x80 != 0);
        let mut number = if negative { [0xff; 8] } else { [0; 8] };
        number[..bytes.len()].copy_from_slice(bytes);
        Ok(Value::Int(i64::from_le_bytes(number)))
    }

    fn line(&mut self) -> Result<&'a str, Problem> {
        let end = self.rest.iter().position(|&byte| byte == b'\n');
        let length = end.ok_or(Problem::CutOff)?;
        utf8(&self.take(length + 1)?[..length])
    }

    fn pop(&mut self) -> Result<Value<'a>, Problem> {
        self.stack.pop().ok_or(EMPTY_STACK)
    }

    fn last(&mut self, count: usize) -> Result<Value<'a>, Problem> {
        let from = self.stack.len().checked_sub(count);
        let items = self.stack.split_off(from.ok_or(EMPTY_STACK)?);
        Ok(self.heap.add(Object::Tuple(items)))
    }

    fn split_at_mark(&mut self) -> Result<Vec<Value<'a>>, Problem> {
        let mark = self.stack.iter().rposition(|value| *value == Value::Mark);
        let mark = mark.ok_or(Problem::Malformed("no mark on the stack"))?;
        let items = self.stack.split_off(mark + 1);
        self.stack.pop();
        Ok(items)
    }

    fn is_foreign(&self) -> bool {
        self.stack.last() == Some(&Value::Other)
    }

    fn top(&mut self) -> Option<&mut Object<'a>> {
        self.heap.get_mut(*self.stack.last()?)
    }

    fn append(&mut self, items: Vec<Value<'a>>) -> Result<Option<Value<'a>>, Problem> {
        if self.is_foreign() {
            return Ok(None);
        }
        let Some(Object::List(list)) = self.top() else {
            return Err(Problem::Malformed("items for something that is not a list"));
        };
        list.extend(items);
        Ok(None)
    }

    fn set(&mut self, items: Vec<Value<'a>>) -> Result<Option<Value<'a>>, Problem> {
        if self.is_foreign() {
            return Ok(None);
        }
        let Some(Object::Dict(dict)) = self.top() else {
            return Err(Problem::Malformed("items for something that is not a dict"));
        };
        let (pairs, []) = items.as_chunks::<2>() else {
            return Err(Problem::Malformed("a key without a value"));
        };
        dict.extend(pairs.iter().map(|[key, value]| (*key, *value)));
        Ok(None)
    }

    /// Executes BUILD by discarding the attributes, such as a state dict's `_metadata`, which are not needed.
    fn build(&mut self) -> Result<Option<Value<'a>>, Problem> {
        self.pop()?;
        if self.is_foreign() {
            return Ok(None);
        }
        match self.top() {
            Some(Object::Dict(_)) => Ok(None),
            _ => Err(Problem::Malformed(
                "attributes for something that is not a dict",
            )),
        }
    }

    fn memoise(&mut self, slot: u32) -> Result<Option<Value<'a>>, Problem> {
        let value = self.stack.last().ok_or(EMPTY_STACK)?;
        self.memo.insert(slot, *value);
        Ok(None)
    }

    fn recall(&self, slot: u32) -> Result<Value<'a>, Problem> {
        self.memo
            .get(&slot)
            .copied()
            .ok_or(Problem::Malformed("a reference to an empty memo slot"))
    }
}

fn utf8(bytes: &[u8]) -> Result<&str, Problem> {
    std::str::from_utf8(bytes).map_err(|_| Problem::Malformed("text that is not UTF-8"))
}

/// The maximum number of dimensions of a tensor; more indicates a corrupt file. Convolution weights have
/// four, and the rest is headroom for other networks.
const MAX_DIMENSIONS: usize = 8;

/// Resolves one of torch's persistent ids: `('storage', <type>, key, location, number of elements)`.
fn persistent<'a>(heap: &mut Heap<'a>, id: Value<'a>) -> Result<Value<'a>, Problem> {
    match heap.tuple(id) {
        Some(
            &[
                Value::Text("storage"),
                Value::Global(Global::Storage(dtype)),
                Value::Text(key),
                ..,
            ],
        ) => Ok(heap.add(Object::Storage(StorageRef { key, dtype }))),
        // A storage with an unsupported dtype, which weights do not use.
        Some(&[Value::Text("storage"), Value::Other, ..]) => Ok(Value::Other),
        _ => Err(Problem::Malformed(
            "a persistent id that is not a torch storage",
        )),
    }
}

/// Emulates a call of `OrderedDict()`, `_rebuild_tensor_v2(storage, offset, size, stride, …)` or
/// `_rebuild_parameter(tensor, …)`. A call of an unknown function gives [`Value::Other`].
fn reduce<'a>(
    heap: &mut Heap<'a>,
    function: Value<'a>,
    arguments: Value<'a>,
) -> Result<Value<'a>, Problem> {
    use Global::{OrderedDict, RebuildParameter, RebuildTensor};
    let unfit = Problem::Malformed("a call with invalid arguments");
    match (function, heap.tuple(arguments)) {
        // An unknown function, or a tensor with an unsupported dtype.
        (Value::Other, _)
        | (Value::Global(RebuildTensor | RebuildParameter), Some(&[Value::Other, ..])) => {
            Ok(Value::Other)
        }
        (Value::Global(OrderedDict), Some([])) => Ok(heap.add(Object::Dict(Vec::new()))),
        (Value::Global(RebuildTensor), Some(&[storage, Value::Int(offset), size, stride, ..])) => {
            let Some(&Object::Storage(storage)) = heap.get(storage) else {
                return Err(unfit);
            };
            let size = integers(heap.tuple(size).ok_or(unfit.clone())?)?;
            let stride = integers(heap.tuple(stride).ok_or(unfit)?)?;
            Ok(heap.add(Object::Tensor(TensorRef {
                storage,
                offset,
                size,
                stride,
            })))
        }
        (Value::Global(RebuildParameter), Some(&[tensor, ..]))
            if matches!(heap.get(tensor), Some(Object::Tensor(_))) =>
        {
            Ok(tensor)
        }
        _ => Err(unfit),
    }
}

fn integers(values: &[Value<'_>]) -> Result<Vec<i64>, Problem> {
    if values.len() > MAX_DIMENSIONS {
        return Err(Problem::Malformed("a tensor of too many dimensions"));
    }
    values
        .iter()
        .map(|value| match value {
            Value::Int(number) => Ok(*number),
            _ => Err(Problem::Malformed("a size that is not an integer")),
        })
        .collect()
}
