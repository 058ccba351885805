// The coordinator's page in a browser during a real run: values change, the loss of a worker and of
// the coordinator are shown, no other server gets a request, all controls are reachable by keyboard,
// and axe finds no accessibility violation. A screenshot of each state is saved.

import assert from "node:assert/strict";

import { PHONE, check, launch, open, shot as shotOf, step } from "./browser.mjs";
import { Run, eventually } from "./run.mjs";
import { HOSTILE, states } from "./states.mjs";

const programs = { coordinator: process.env.COORDINATOR, worker: process.env.WORKER };

const run = new Run();
const browser = await launch();
try {
  await run.start(programs, ["--metrics-linger=600", "--epochs=5"]);
  const { page, errors } = await open(browser, run.url);
  await page.goto(run.url);
  const text = (id) => page.locator(`#${id}`).textContent();
  const shot = (name, from = page) => shotOf(from, name);

  await step("values change while the run trains", async () => {
    await eventually("live", async () => (await text("link")) === "live");
    await eventually("training", async () => (await text("state")) === "Training");
    const first = await text("figures");
    await eventually("another value", async () => (await text("figures")) !== first);
    await eventually("an epoch", async () => (await page.locator("#history tbody tr").count()) >= 1);
    assert.match(await text("curves-words"), /1 epoch done/);
    assert.equal(await page.locator("#workers tbody tr").count(), 2);
    assert.match(await page.locator("#workers tbody tr").first().textContent(), /0.*cpu.*healthy.*ago/);
    assert.ok((await page.locator("#loss path.line").count()) >= 1);
    assert.match(await text("rates"), /fc/);
    assert.ok(await page.locator("#stages-card").isHidden(), "a plain run lists no stages");
  });

  await step("the loss of a worker and the recovery are shown", async () => {
    process.kill(run.workers()[0], "SIGKILL");
    await eventually("the loss", async () => /Lost.*rank/.test(await text("events")));
    await eventually("the recovery", async () => /Recovered.*2 ranks continue/.test(await text("events")));
    await eventually("training again", async () => (await text("state")) === "Training");
  });

  await step("the loss of the coordinator is shown, and the resumed run has the earlier curves", async () => {
    await eventually("two epochs", async () => (await page.locator("#history tbody tr").count()) >= 2);
    const lines = await page.locator("#history tbody tr").count();
    await run.kill("SIGKILL");
    await eventually("the loss of the coordinator", async () => /has been unreachable since/.test(await text("link")));
    assert.equal(await page.locator("#history tbody tr").count(), lines, "the last state stays visible");
    await shot("gone");
    await run.start(programs, ["--metrics-linger=600"]);
    await eventually("live", async () => (await text("link")) === "live");
    // The page is live before the job has read its directory.
    await eventually("the resume", async () => /Resumed/.test(await text("events")));
    assert.ok((await page.locator("#history tbody tr").count()) >= lines, "the curves have the earlier epochs");
    await eventually("training", async () => (await text("state")) === "Training");
  });

  await step("the page of the earlier coordinator asks for the new address, which shows the messages", async () => {
    assert.ok(await page.locator("#needs-secret").isVisible());
    assert.doesNotMatch(await text("events"), /ranks continue/);
    await page.goto(run.url);
    await eventually("the messages", async () => /ranks continue/.test(await text("events")));
    assert.ok(await page.locator("#needs-secret").isHidden());
  });
  const real = await run.status();

  await step("the keyboard reaches all controls in reading order", async () => {
    await page.evaluate(() => document.activeElement.blur());
    const reached = [];
    for (let presses = 0; presses < 8; presses += 1) {
      await page.keyboard.press("Tab");
      reached.push(
        await page.evaluate(() => {
          const node = document.activeElement;
          const outline = getComputedStyle(node).outlineStyle;
          return `${node.getAttribute("aria-label") ?? node.textContent.trim()}${outline === "none" ? " (no outline)" : ""}`;
        }),
      );
    }
    assert.deepEqual(reached.slice(0, 7), [
      "Skip to the run",
      "All epochs as a table",
      "Metrics of the best weights",
      "All workers",
      "All events, newest first",
      "status",
      "metrics",
    ]);
    await page.evaluate(() => document.activeElement.blur());
  });

  await step("layout and accessibility are right, in light mode, in dark mode, and on a phone", async () => {
    await check(page, "light");
    await page.emulateMedia({ colorScheme: "dark" });
    await check(page, "dark");
    await page.setViewportSize(PHONE);
    await check(page, "phone-dark");
    await page.emulateMedia({ colorScheme: "light" });
    await page.locator("summary").click();
    await check(page, "phone");
    await page.locator("summary").click();
    await page.setViewportSize({ width: 1180, height: 900 });
  });

  for (const [name, status] of Object.entries(states(real))) {
    await step(`a run that is ${name}`, async () => {
      const other = await open(browser, run.url);
      await other.page.route("**/status/stream", (route) =>
        route.fulfill({ contentType: "text/event-stream", body: `data: ${JSON.stringify(status)}\n\n` }),
      );
      await other.page.goto(run.url);
      await eventually("the state", async () => (await other.page.locator("#state").textContent()) !== "No status from the coordinator yet");
      if (name === "hostile") {
        assert.equal(await other.page.locator("#workers tbody td").nth(1).textContent(), HOSTILE);
        assert.equal(await other.page.locator("script").count(), 1);
        assert.notEqual(await other.page.title(), "owned");
      }
      if (name === "empty") {
        assert.equal(await other.page.locator("#figures:visible, #curves-card:visible, #workers-card:visible").count(), 0);
      }
      if (name === "regression") {
        assert.match(await other.page.locator("#figures").textContent(), /Validation MAE41\.67baseline 90\.00/);
        assert.equal(await other.page.locator("#outputs td").first().textContent(), HOSTILE);
        assert.doesNotMatch(await other.page.locator("main").textContent(), /accuracy|class/i);
      }
      await check(other.page, name);
      await other.page.setViewportSize(PHONE);
      await check(other.page, `${name}-phone`);
      assert.deepEqual(other.errors, []);
      await other.context.close();
    });
  }

  await step("the result is shown with its predictions, and stays when the coordinator has exited", async () => {
    await eventually("the end", async () => (await text("link")) === "run ended", 400_000);
    assert.equal(await text("state"), "Finished");
    await page.locator("#predictions img").waitFor();
    assert.ok((await page.locator("#predictions img").evaluate((image) => image.naturalWidth)) > 100);
    await check(page, "finished");
    await run.kill("SIGINT");
    await eventually("the exit of the coordinator", async () => /has ended/.test(await text("link")));
    assert.equal(await text("state"), "Finished");
  });

  assert.deepEqual(errors, [], "errors of the page");
  console.log(`ok; the screenshots are in ${process.env.PAGE_TEST_SCREENSHOTS}`);
} catch (error) {
  console.error(run.output);
  throw error;
} finally {
  await browser.close();
  run.stop();
}
