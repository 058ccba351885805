// Matrix multiplication with a WebAssembly SIMD kernel, which is assembled when the page loads.

/** Encodes a non-negative integer as signed LEB128, which is also valid where an unsigned one is expected. */
const leb128 = (value) => (value < 0x40 ? [value] : [(value & 0x7f) | 0x80, ...leb128(value >> 7)]);

/**
 * Returns the kernel `(a, w, c, rows, columns, k)`, which computes c[row][column] = dot(a[row], w[column]) in tiles of
 * four rows and two columns. `rows` and `columns` must be multiples of that. `a`, `w` and `c` are byte addresses, and
 * `k` is the length of a row in bytes, a multiple of 16.
 * The opcodes are listed at https://webassembly.github.io/spec/core/binary/instructions.html
 */
function assembleKernel(memory) {
  const [a, w, c, rows, columns, k] = [0, 1, 2, 3, 4, 5];
  const [end, row, out, left, at, address, width] = [6, 7, 8, 9, 10, 11, 12];
  const sum = (row, column) => 13 + 2 * row + column;
  const [first, second, input] = [21, 22, 23];

  const get = (local) => [0x20, local];
  const set = (local, ...value) => [...value, 0x21, local];
  const add = (local, ...value) => set(local, ...get(local), ...value, 0x6a);
  const constant = (value) => [0x41, ...leb128(value)];
  const load = (...operand) => [...operand, 0xfd, 0x00, 2, 0];
  const lane = (local, which) => [...get(local), 0xfd, 0x1f, which];
  const loop = (body, ...again) => [0x03, 0x40, ...body, ...again, 0x0d, 0, 0x0b];
  const less = (one, other) => [...get(one), ...get(other), 0x49];
  const four = [0, 1, 2, 3];

  const accumulate = (row, column, by) =>
    set(sum(row, column), ...get(sum(row, column)), ...get(input), ...get(by), 0xfd, 0xe6, 1, 0xfd, 0xe4, 1);
  const step = [
    ...set(first, ...load(...get(w), ...get(at), 0x6a)),
    ...set(second, ...load(...get(w), ...get(at), 0x6a, ...get(k), 0x6a)),
    ...set(address, ...get(row), ...get(at), 0x6a),
    ...four.flatMap((row) => [
      ...set(input, ...load(...get(address))),
      ...accumulate(row, 0, first),
      ...accumulate(row, 1, second),
      ...add(address, ...get(k)),
    ]),
    ...add(at, ...constant(16)),
  ];
  const store = (row, column) => {
    const total = [0, 1, 2, 3].flatMap((at) => [...lane(sum(row, column), at), ...(at ? [0x92] : [])]);
    return [...get(address), ...total, 0x38, 2, 4 * column];
  };
  const tile = [
    ...four.flatMap((row) => [0, 1].flatMap((column) => set(sum(row, column), 0xfd, 0x0c, ...Array(16).fill(0)))),
    ...set(at, ...constant(0)),
    ...loop(step, ...less(at, k)),
    ...set(address, ...get(out)),
    ...four.flatMap((row) => [...store(row, 0), ...store(row, 1), ...add(address, ...get(width))]),
    ...set(out, ...get(address)),
    ...add(row, ...get(k), ...constant(4), 0x6c),
    ...set(left, ...get(left), ...constant(4), 0x6b),
  ];
  const body = [
    ...[2, 7, 0x7f, 11, 0x7b],
    ...set(end, ...get(w), ...get(columns), ...get(k), 0x6c, 0x6a),
    ...set(width, ...get(columns), ...constant(4), 0x6c),
    ...loop(
      [
        ...[set(row, ...get(a)), set(out, ...get(c)), set(left, ...get(rows))].flat(),
        ...loop(tile, ...get(left)),
        ...add(w, ...get(k), ...constant(2), 0x6c),
        ...add(c, ...constant(8)),
      ],
      ...less(w, end),
    ),
    0x0b,
  ];
  const section = (id, ...bytes) => [id, ...leb128(bytes.length), ...bytes];
  const module = new WebAssembly.Module(
    Uint8Array.from([
      ...[0, 0x61, 0x73, 0x6d, 1, 0, 0, 0],
      ...section(1, 1, 0x60, 6, ...Array(6).fill(0x7f), 0),
      ...section(2, 1, 1, 0x6d, 1, 0x6d, 2, 0, 1),
      ...section(3, 1, 0),
      ...section(7, 1, 1, 0x66, 0, 0),
      ...section(10, 1, ...leb128(body.length), ...body),
    ]),
  );
  return new WebAssembly.Instance(module, { m: { m: memory } }).exports.f;
}

/** The number of input rows in one call of the kernel. It is a multiple of 4, and small enough for the CPU cache. */
const TILE_ROWS = 64;

const memory = new WebAssembly.Memory({ initial: 1 });
const multiply = assembleKernel(memory);
const roundUp = (value, multiple) => Math.ceil(value / multiple) * multiple;

/** A view of the kernel's memory, which is grown to hold at least `length` floats. */
function workspace(length) {
  const missing = 4 * length - memory.buffer.byteLength;
  if (missing > 0) memory.grow(Math.ceil(missing / 65_536));
  return new Float32Array(memory.buffer);
}

/**
 * Computes `input × transpose(weight) + bias` for an input of `count` rows. `writeRow(row, target, offset)` copies one
 * input row into the workspace, so a convolution never holds its whole im2col matrix. The weight is
 * `{ rows, columns, values, scales }`, where `scales` is given only for int8 values. It is dequantized in each call,
 * so only one layer at a time takes the memory of float32.
 */
function matmul(count, writeRow, { rows: outputs, columns, values, scales }, bias) {
  const [stride, paddedOutputs] = [roundUp(columns, 4), roundUp(outputs, 2)];
  const inputAt = paddedOutputs * stride;
  const resultAt = inputAt + TILE_ROWS * stride;
  const floats = workspace(resultAt + TILE_ROWS * paddedOutputs);
  floats.fill(0, 0, resultAt);
  for (let row = 0; row < outputs; row++) {
    const start = row * stride;
    floats.set(values.subarray(row * columns, (row + 1) * columns), start);
    if (!scales) continue;
    for (let at = start, scale = scales[row]; at < start + columns; at++) floats[at] *= scale;
  }
  const result = new Float32Array(count * outputs);
  for (let first = 0; first < count; first += TILE_ROWS) {
    const rows = Math.min(TILE_ROWS, count - first);
    for (let row = 0; row < rows; row++) writeRow(first + row, floats, inputAt + row * stride);
    multiply(4 * inputAt, 0, 4 * resultAt, roundUp(rows, 4), paddedOutputs, 4 * stride);
    for (let row = 0; row < rows; row++) {
      const from = resultAt + row * paddedOutputs;
      const to = (first + row) * outputs;
      for (let at = 0; at < outputs; at++) result[to + at] = floats[from + at] + (bias ? bias[at] : 0);
    }
  }
  return result;
}

/** A `writeRow` function for `matmul`. Its rows have `length` values, and start every `stride` values from `start`. */
function rowsOf(data, length, stride = length, start = 0) {
  return (row, target, offset) => {
    const from = start + row * stride;
    target.set(data.subarray(from, from + length), offset);
  };
}
