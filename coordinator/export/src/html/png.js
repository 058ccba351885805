// A PNG decoder (https://www.w3.org/TR/png-3/) for what a canvas loses: the low bits of 16-bit samples, and the
// colours under transparent pixels.

const ascii = (bytes, start, length) => String.fromCharCode(...bytes.subarray(start, start + length));
const dataView = (bytes) => new DataView(bytes.buffer, bytes.byteOffset, bytes.length);

/** The chunks of a PNG file. `whole` includes the length, the type and the checksum. */
function pngChunks(bytes) {
  const chunks = [];
  for (let at = 8; at + 12 <= bytes.length && chunks.at(-1)?.type !== "IEND"; ) {
    const end = at + 12 + dataView(bytes).getUint32(at);
    chunks.push({ type: ascii(bytes, at + 4, 4), data: bytes.subarray(at + 8, end - 4), whole: bytes.subarray(at, end) });
    at = end;
  }
  return chunks;
}

function pngHeader(chunks) {
  const chunk = (name) => chunks.find(({ type }) => type === name)?.data;
  const header = chunk("IHDR");
  const [width, height] = [0, 4].map((at) => dataView(header).getUint32(at));
  const [depth, colourType, interlaced] = [header[8], header[9], header[12]];
  const channels = { 0: 1, 2: 3, 3: 1, 4: 2, 6: 4 }[colourType];
  const palette = colourType === 3 ? chunk("PLTE") : undefined;
  return { width, height, depth, channels, interlaced, palette, hasAlpha: channels % 2 === 0, key: chunk("tRNS") };
}

async function inflate(parts) {
  const stream = new Blob(parts).stream().pipeThrough(new DecompressionStream("deflate"));
  return new Uint8Array(await new Response(stream).arrayBuffer());
}

function paeth(left, above, corner) {
  const toLeft = Math.abs(above - corner);
  const toAbove = Math.abs(left - corner);
  const toCorner = Math.abs(left + above - 2 * corner);
  if (toLeft <= toAbove && toLeft <= toCorner) return left;
  return toAbove <= toCorner ? above : corner;
}

/** The predictor of each filter type. */
const PREDICTORS = [() => 0, (left) => left, (_, above) => above, (left, above) => (left + above) >> 1, paeth];

/** The passes of an interlaced file: the first column and row, and the steps between columns and rows. */
const ADAM7 = [[0, 0, 8, 8], [4, 0, 8, 8], [0, 4, 4, 8], [2, 0, 4, 4], [0, 2, 2, 4], [1, 0, 2, 2], [0, 1, 1, 2]];

/** The samples of all pixels in row-major order, from the decompressed image data. */
function pngSamples(filtered, { width, height, depth, channels, interlaced }) {
  const samples = new (depth === 16 ? Uint16Array : Uint8Array)(width * height * channels);
  const step = Math.ceil((depth * channels) / 8);
  const sample = (row, at) => {
    if (depth === 16) return (row[2 * at] << 8) | row[2 * at + 1];
    return (row[(at * depth) >> 3] >> (8 - depth - ((at * depth) & 7))) & ((1 << depth) - 1);
  };
  let start = 0;
  for (const [left, top, across, down] of interlaced ? ADAM7 : [[0, 0, 1, 1]]) {
    const columns = Math.ceil((width - left) / across);
    const length = Math.ceil((columns * channels * depth) / 8);
    let above = new Uint8Array(length);
    for (let y = top; y < height && columns > 0; y += down, start += 1 + length) {
      const [predict, row] = [PREDICTORS[filtered[start]], filtered.subarray(start + 1, start + 1 + length)];
      if (row.length < length) throw new Error("the PNG file is truncated");
      for (let at = 0; at < length; at++) {
        row[at] += at < step ? predict(0, above[at], 0) : predict(row[at - step], above[at], above[at - step]);
      }
      for (let at = 0; at < columns * channels; at++) {
        const x = left + Math.floor(at / channels) * across;
        samples[(y * width + x) * channels + (at % channels)] = sample(row, at);
      }
      above = row;
    }
  }
  return samples;
}

/** Decodes a PNG file to RGBA `{ width, height, data }`. The data is a Uint16Array if the file has 16 bits. */
async function decodePng(chunks) {
  const header = pngHeader(chunks);
  const { width, height, depth, channels, palette, hasAlpha, key } = header;
  const filtered = await inflate(chunks.filter(({ type }) => type === "IDAT").map(({ data }) => data));
  const samples = pngSamples(filtered, header);
  const data = new (depth === 16 ? Uint16Array : Uint8ClampedArray)(4 * width * height);
  const opaque = depth === 16 ? 65535 : 255;
  const scale = opaque / (2 ** depth - 1);
  for (let from = 0, to = 0; to < data.length; from += channels, to += 4) {
    let isKey = Boolean(key) && !palette;
    for (let channel = 0; channel < 3; channel++) {
      const own = channels < 3 ? 0 : channel;
      const value = samples[from + own];
      data[to + channel] = palette ? palette[3 * value + channel] : value * scale;
      isKey &&= value === ((key[2 * own] << 8) | key[2 * own + 1]);
    }
    if (palette) data[to + 3] = key?.[samples[from]] ?? opaque;
    else if (hasAlpha) data[to + 3] = samples[from + channels - 1];
    else data[to + 3] = isKey ? 0 : opaque;
  }
  return { width, height, data };
}
