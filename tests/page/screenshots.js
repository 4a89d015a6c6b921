// Writes pictures of the page into a directory: `bash scripts/page.sh screenshots DIR`.
// README's picture is `readme.png`.

import { execFileSync } from "node:child_process";
import { mkdirSync } from "node:fs";
import { resolve } from "node:path";
import { launch, leaderOf, open, program, startDemo } from "./harness.js";

const dir = resolve(process.argv[2]);
mkdirSync(dir, { recursive: true });
const browser = await launch();
const demo = await startDemo();
const shoot = (page, name, options = { fullPage: true }) => page.screenshot({ path: `${dir}/${name}.png`, ...options });
try {
  const { page } = await open(browser, demo.address, { viewport: { width: 1280, height: 915 } });
  const press = async (name, seconds) => {
    await page.getByRole("button", { name, exact: true }).click();
    await page.waitForTimeout(seconds * 1000);
  };
  await press("Off", 5);
  await shoot(page, "idle");
  await press("Heavy", 15);
  await shoot(page, "loaded");
  await press("Light", 2);
  await press(`Kill node ${await leaderOf(page)}`, 6);
  await shoot(page, "dead-node");
  await shoot(page, "readme", { clip: { x: 0, y: 0, width: 1280, height: 915 } });
  await page.emulateMedia({ colorScheme: "dark" });
  await page.setViewportSize({ width: 375, height: 700 });
  await shoot(page, "narrow-dark");

  execFileSync(program("beach-sim"), ["run", "--seed=7", "--nodes=5", "--minutes=0.3", `--html=${dir}/run.html`]);
  await shoot((await open(browser, `file://${dir}/run.html#step=200`)).page, "replay");
  for (const [lesson, step] of [["election", 2], ["split-vote", 5], ["figure-8", 5], ["torn-log", 5]]) {
    await shoot((await open(browser, new URL(`/lessons/${lesson}#step=${step}`, demo.address).href)).page, lesson);
  }
} finally {
  await browser.close();
  await demo.stop();
}
