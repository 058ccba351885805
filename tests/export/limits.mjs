// Opens an exported page in Chromium without scripts, without WebAssembly SIMD, and with a large photo. Prints as
// JSON what the user sees in the first two cases, and the sizes of all canvases after the photo is classified.

import { pathToFileURL } from "node:url";

import { launch } from "../observability/page/browser.mjs";

const [file, photo] = process.argv.slice(2);
const browser = await launch();

async function open(options, script) {
  const context = await browser.newContext({ offline: true, ...options });
  if (script) await context.addInitScript(script);
  const tab = await context.newPage();
  await tab.goto(pathToFileURL(file).href, { timeout: 120_000 });
  return tab;
}

function withoutSimd() {
  WebAssembly.validate = () => false;
  WebAssembly.Module = function () {
    throw new WebAssembly.CompileError("invalid opcode");
  };
}

function recordCanvases() {
  const getContext = HTMLCanvasElement.prototype.getContext;
  window.canvases = new Set();
  HTMLCanvasElement.prototype.getContext = function (...given) {
    window.canvases.add(this);
    return getContext.apply(this, given);
  };
}

try {
  const noScripts = await (await open({ javaScriptEnabled: false })).innerText("main");
  const noSimd = await (await open({}, withoutSimd)).innerText("main");
  const tab = await open({}, recordCanvases);
  await tab.setInputFiles("#photos", photo);
  await tab.waitForSelector("#answers li[data-class]", { timeout: 120_000 });
  const canvases = await tab.evaluate(() => [...window.canvases].map(({ width, height }) => [width, height]));
  console.log(JSON.stringify({ noScripts, noSimd, usual: await tab.innerText("main"), canvases }));
} finally {
  await browser.close();
}
