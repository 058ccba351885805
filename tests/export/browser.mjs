// Runs a snippet for onnxruntime-web in Chromium, over the model.onnx and the image.png of a folder,
// and prints the name and the probabilities that it gives as JSON. A third argument names the runtime's bundle.

import { readFileSync } from "node:fs";
import { join } from "node:path";

import { launch } from "../observability/page/browser.mjs";

const [folder, snippet, bundle = "ort.min.mjs"] = process.argv.slice(2);
const runtime = join(process.env.PAGE_TEST_MODULES, "node_modules/onnxruntime-web/dist");
const origin = "http://localhost";
const page = `<!doctype html>
<canvas id="canvas"></canvas>
<script type="importmap">{"imports": {"onnxruntime-web": "${origin}/${bundle}"}}</script>
<script type="module">
const drawn = new Image();
drawn.src = "image.png";
await drawn.decode();
[canvas.width, canvas.height] = [drawn.width, drawn.height];
canvas.getContext("2d").drawImage(drawn, 0, 0);
${readFileSync(snippet, "utf8")}
window.found = { name: names.data[0], probabilities: [...probabilities.data] };
</script>`;

const browser = await launch();
try {
  const tab = await browser.newPage();
  const failed = new Promise((_, fail) => tab.on("pageerror", fail));
  await tab.route(`${origin}/**`, async (route) => {
    const name = new URL(route.request().url()).pathname.slice(1);
    if (!name) return route.fulfill({ contentType: "text/html", body: page });
    return route.fulfill({ path: join(name.startsWith("ort") ? runtime : folder, name) });
  });
  await tab.goto(origin);
  await Promise.race([failed, tab.waitForFunction(() => window.found, null, { timeout: 120_000 })]);
  console.log(JSON.stringify(await tab.evaluate(() => window.found)));
} finally {
  await browser.close();
}
