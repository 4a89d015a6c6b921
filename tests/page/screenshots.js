// Writes pictures of the page into a directory: `bash scripts/page.sh screenshots DIR`.
// README's picture is `readme.png`.

import { execFileSync } from "node:child_process";
import { mkdirSync } from "node:fs";
import { resolve } from "node:path";
import { launch, leaderOf, open, program, startDemo } from "./harness.js";

const LAPTOP = { viewport: { width: 1366, height: 900 } };
/** The step of each lesson that shows the most. */
const LESSON_STEPS = { "torn-log": 3, write: 9, read: 5, compaction: 5, election: 2, "split-vote": 5, "figure-8": 5 };

const dir = resolve(process.argv[2]);
mkdirSync(dir, { recursive: true });
const browser = await launch();
const demo = await startDemo();
const shoot = (page, name, options = {}) => page.screenshot({ path: `${dir}/${name}.png`, ...options });
try {
  const { page } = await open(browser, demo.address, LAPTOP);
  const press = async (name, seconds) => {
    await page.getByRole("button", { name, exact: true }).click();
    await page.waitForTimeout(seconds * 1000);
  };

  await leaderOf(page);
  await shoot(page, "demo-start");
  await page.locator("#merge").waitFor();
  await shoot(page, "demo-merge");

  const deposed = await leaderOf(page);
  await press(`Isolate node ${deposed}`, 6);
  await shoot(page, "demo-isolated");
  await press(`Reconnect node ${deposed}`, 5);
  await shoot(page, "demo-reconnected");

  await press("Off", 5);
  await shoot(page, "idle");
  await press("Heavy", 15);
  await shoot(page, "loaded", { fullPage: true });
  await press("Light", 2);
  await press(`Kill node ${await leaderOf(page)}`, 6);
  await shoot(page, "dead-node", { fullPage: true });
  await shoot(page, "readme");
  await page.emulateMedia({ colorScheme: "dark" });
  await page.setViewportSize({ width: 375, height: 700 });
  await shoot(page, "narrow-dark", { fullPage: true });

  execFileSync(program("beach-sim"), ["run", "--seed=7", "--nodes=5", "--minutes=0.3", `--html=${dir}/run.html`]);
  await shoot((await open(browser, `file://${dir}/run.html#step=200`)).page, "replay");
  for (const [lesson, step] of Object.entries(LESSON_STEPS)) {
    await shoot((await open(browser, new URL(`/lessons/${lesson}#step=${step}`, demo.address).href, LAPTOP)).page, lesson);
  }
} finally {
  await browser.close();
  await demo.stop();
}
