// The orientation of a photo. Browsers always apply it to some formats and never to others, so the page removes it
// from the file, and applies it according to the run.

const EXIF = "Exif\0\0";
const XMP = "http://ns.adobe.com/xap/1.0/\0";

/** The payloads of the APP1 segments that precede the first scan of a JPEG file. */
function jpegMetadata(bytes) {
  const segments = [];
  for (let at = 2; at + 4 <= bytes.length; ) {
    const marker = bytes[at + 1];
    const hasLength = bytes[at] === 0xff && marker > 1 && marker !== 0xff && (marker < 0xd0 || marker > 0xd9);
    if (hasLength && marker === 0xda) break;
    const end = hasLength ? at + 2 + dataView(bytes).getUint16(at + 2) : at + 1;
    if (hasLength && marker === 0xe1) segments.push(bytes.subarray(at + 4, end));
    at = end;
  }
  const named = (name) => segments.filter((segment) => ascii(segment, 0, name.length) === name);
  return { exif: named(EXIF), xmp: named(XMP) };
}

function webpMetadata(bytes) {
  const found = { exif: [], xmp: [] };
  for (let at = 12; at + 8 <= bytes.length; ) {
    const length = dataView(bytes).getUint32(at + 4, true);
    found[{ EXIF: "exif", "XMP ": "xmp" }[ascii(bytes, at, 4)]]?.push(bytes.subarray(at + 8, at + 8 + length));
    at += 8 + length + (length % 2);
  }
  return found;
}

function pngMetadata(chunks) {
  const of = (name) => chunks.filter(({ type }) => type === name).map(({ data }) => data);
  return { exif: of("eXIf"), xmp: of("iTXt").filter((text) => ascii(text, 0, 17) === "XML:com.adobe.xmp") };
}

/** The orientation tag in EXIF data, or undefined. */
function exifOrientation(exif) {
  const tiff = ascii(exif, 0, EXIF.length) === EXIF ? exif.subarray(EXIF.length) : exif;
  if (tiff.length < 8) return undefined;
  const [view, little] = [dataView(tiff), ascii(tiff, 0, 2) === "II"];
  const short = (at) => (at + 2 <= tiff.length ? view.getUint16(at, little) : undefined);
  const directory = view.getUint32(4, little);
  for (let entry = 0; entry < short(directory); entry++) {
    const at = directory + 2 + 12 * entry;
    if (short(at) === 0x112 && short(at + 2) === 3) return short(at + 8);
  }
  return undefined;
}

/** The orientation from 1 to 8. Like Pillow, it looks in EXIF first and then in XMP. */
function orientationOf({ exif: [exif], xmp: [xmp] }) {
  const inXmp = xmp && /tiff:Orientation(?:="|>)(\d)/.exec(new TextDecoder().decode(xmp))?.[1];
  return [exif && exifOrientation(exif), Number(inXmp)].find((value) => value >= 1 && value <= 8) ?? 1;
}

/** Rotates and flips an RGBA image whose pixels are stored with this orientation. */
function upright(image, orientation) {
  if (orientation === 1) return image;
  const [width, height] = orientation > 4 ? [image.height, image.width] : [image.width, image.height];
  const across = [2, 3, 7, 8].includes(orientation) ? -1 : 1;
  const down = [3, 4, 6, 7].includes(orientation) ? -image.width : image.width;
  const first = (across < 0 ? image.width - 1 : 0) + (down < 0 ? (image.height - 1) * image.width : 0);
  const [stepX, stepY] = orientation > 4 ? [down, across] : [across, down];
  const [from, to] = [new Uint32Array(image.data.buffer), new Uint32Array(width * height)];
  for (let y = 0; y < height; y++) {
    for (let x = 0; x < width; x++) to[y * width + x] = from[first + x * stepX + y * stepY];
  }
  return { width, height, data: new Uint8ClampedArray(to.buffer) };
}
