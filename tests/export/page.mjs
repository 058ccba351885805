// Opens an exported page from disk, in Chromium without a network, gives it images as a user does, and prints
// the heading, the first number and the whole text of each answer as JSON.

import { pathToFileURL } from "node:url";

import { launch } from "../observability/page/browser.mjs";

const [file, ...images] = process.argv.slice(2);
const browser = await launch();
try {
  const context = await browser.newContext({ offline: true });
  const tab = await context.newPage();
  const failed = new Promise((_, fail) => {
    tab.on("pageerror", fail);
    tab.on("console", (message) => message.type() === "error" && fail(new Error(message.text())));
  });
  await tab.goto(pathToFileURL(file).href, { timeout: 120_000 });
  await tab.setInputFiles("#photos", images);
  const answers = "#answers li[data-class]";
  const all = (count) => document.querySelectorAll("#answers li[data-class]").length === count;
  await Promise.race([failed, tab.waitForFunction(all, images.length, { timeout: 120_000 })]);
  const found = await tab.$$eval(answers, (items) =>
    items.map(({ dataset, innerText }) => [dataset.class, +dataset.probability, innerText]),
  );
  // The last one is on top.
  console.log(JSON.stringify(found.reverse()));
} finally {
  await browser.close();
}
