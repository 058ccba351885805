// Decodes an image file to opaque 8-bit pixels, with the run's --exif-orientation, --transparency and --bit-depth.

/** The largest canvas that all browsers support. */
const MAX_PIXELS = 16_000_000;

/** Decodes a file with the browser's decoders, and frees the bitmap and the canvas at once. */
async function decodeInBrowser(blob) {
  const bitmap = await createImageBitmap(blob, { colorSpaceConversion: "none", premultiplyAlpha: "none" });
  const scale = Math.min(1, Math.sqrt(MAX_PIXELS / (bitmap.width * bitmap.height)));
  const [width, height] = [bitmap.width, bitmap.height].map((side) => Math.max(1, Math.round(side * scale)));
  const large = Object.assign(document.createElement("canvas"), { width, height });
  try {
    const context = large.getContext("2d", { willReadFrequently: true });
    context.drawImage(bitmap, 0, 0, width, height);
    return context.getImageData(0, 0, width, height);
  } finally {
    bitmap.close();
    large.width = large.height = 0;
  }
}

/** Reduces 16-bit RGBA samples to 8 bits. */
function narrowed({ width, height, data }, bitDepth) {
  let [highest, mostOpaque] = [0, 0];
  for (let at = 0; at < data.length; at += 4) {
    if (data[at + 3] > 0) highest = Math.max(highest, data[at], data[at + 1], data[at + 2]);
    mostOpaque = Math.max(mostOpaque, data[at + 3]);
  }
  const shift = (bitDepth === "auto" ? [8, 10, 12, 14, 16].find((bits) => highest < 2 ** bits) : Number(bitDepth)) - 8;
  const alphaShift = mostOpaque >> shift > 255 ? 8 : shift;
  const bytes = new Uint8ClampedArray(data.length);
  for (let at = 0; at < data.length; at++) bytes[at] = data[at] >> (at % 4 === 3 ? alphaShift : shift);
  return { width, height, data: bytes };
}

/** Whether more than 95 % of the pixels, weighted by alpha, are light. */
function vanishesOnWhite(data) {
  let [light, visible] = [0, 0];
  for (let at = 0; at < data.length; at += 4) {
    visible += data[at + 3];
    if (Math.min(data[at], data[at + 1], data[at + 2]) >= 192) light += data[at + 3];
  }
  return 100 * light > 95 * visible;
}

/** Blends RGBA bytes with the background in place. */
function composite(data, transparency) {
  const background = transparency === "black" || (transparency === "auto" && vanishesOnWhite(data)) ? 0 : 255;
  for (let at = 0; at < data.length; at += 4) {
    const alpha = data[at + 3];
    for (let channel = at; channel < at + 3; channel++) {
      data[channel] = Math.floor((data[channel] * alpha + background * (255 - alpha) + 127) / 255);
    }
  }
}

function isOpaque(data) {
  for (let at = 3; at < data.length; at += 4) if (data[at] < 255) return false;
  return true;
}

/** The pixels of a file as stored, their orientation, and whether they include the colours under transparent pixels. */
async function storedPixels(bytes, settings) {
  if (ascii(bytes, 1, 3) === "PNG") {
    const chunks = pngChunks(bytes);
    const { depth, hasAlpha, key } = pngHeader(chunks);
    const orientation = orientationOf(pngMetadata(chunks));
    if (depth === 16 || ((hasAlpha || key) && settings.transparency === "ignore")) {
      const image = await decodePng(chunks);
      return { image: depth === 16 ? narrowed(image, settings.bit_depth) : image, orientation, hasHiddenColours: true };
    }
    const kept = chunks.filter(({ type }) => type !== "eXIf").map(({ whole }) => whole);
    return { image: await decodeInBrowser(new Blob([bytes.subarray(0, 8), ...kept])), orientation };
  }
  let metadata = { exif: [], xmp: [] };
  if (ascii(bytes, 0, 2) === "\xff\xd8") metadata = jpegMetadata(bytes);
  else if (ascii(bytes, 8, 4) === "WEBP") metadata = webpMetadata(bytes);
  const orientation = orientationOf(metadata);
  for (const exif of metadata.exif) exif.fill(0);
  return { image: await decodeInBrowser(new Blob([bytes])), orientation };
}

/** Returns the image, whose alpha bytes are meaningless, and the notes that the user needs to judge the result. */
async function decode(file, settings) {
  const bytes = new Uint8Array(await file.arrayBuffer());
  const { image, orientation, hasHiddenColours } = await storedPixels(bytes, settings);
  const notes = [];
  if (["II", "MM"].includes(ascii(bytes, 0, 2))) {
    notes.push("The browser has converted this TIFF file in its own way, so the result may be wrong. Use a PNG file.");
  }
  if (!isOpaque(image.data)) {
    if (settings.transparency !== "ignore") composite(image.data, settings.transparency);
    else if (hasHiddenColours) notes.push("This model ignores transparency, and sees the colours stored under it.");
    else notes.push("This model uses the colours under transparent pixels, which the browser discards, so the result may be wrong. Use a PNG file.");
  }
  if (settings.exif_orientation === "apply") return { image: upright(image, orientation), notes };
  if (orientation !== 1) notes.push("This model ignores the EXIF orientation, and sees the photo as it is stored.");
  return { image, notes };
}
