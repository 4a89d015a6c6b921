// Starts Chromium and the programs for the tests of the page. BIN is the directory of the programs.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:net";
import { resolve } from "node:path";
import { createInterface } from "node:readline";
import { chromium } from "playwright-core";

/** @param {string} name */
export const program = (name) => resolve(process.env.BIN ?? "target/release", name);

export function launch() {
  const executablePath = process.env.CHROMIUM ?? execFileSync("sh", ["-c", "command -v chromium"]).toString().trim();
  // Chromium must not look up any host. The pages are on loopback.
  return chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"] });
}

/**
 * Opens a page. `problems` collects its script errors and its violations of the security policy.
 * @param {import("playwright-core").Browser} browser
 * @param {string} address
 * @param {import("playwright-core").BrowserContextOptions} options
 */
export async function open(browser, address, options = {}) {
  const context = await browser.newContext({ viewport: { width: 1280, height: 900 }, ...options });
  const page = await context.newPage();
  /** @type {string[]} */
  const problems = [];
  page.setDefaultTimeout(60_000);
  page.on("pageerror", (error) => problems.push(error.message));
  page.on("console", (message) => message.text().includes("Content Security Policy") && problems.push(message.text()));
  await page.goto(address);
  return { page, problems };
}

/** @param {number} port */
async function isFree(port) {
  const server = createServer().listen(port, "127.0.0.1");
  const free = await once(server, "listening").then(() => true, () => false);
  await new Promise((closed) => server.close(closed));
  return free;
}

/** A first port for a demo. It is below the ports that the system gives to connections. */
export async function freePorts() {
  for (let attempt = 0; attempt < 100; attempt++) {
    const first = randomInt(10_000, 19_000);
    const ports = [0, 100, 200, 300].flatMap((node) => [0, 1, 2, 3].map((n) => first + node + n));
    if ((await Promise.all(ports.map(isFree))).every(Boolean)) return first;
  }
  assert.fail("no free ports");
}

/**
 * Starts beachd, and waits for a line of its output. Returns the match, and a function that stops
 * it.
 * @param {string[]} args
 * @param {RegExp} pattern
 * @param {NodeJS.ProcessEnv} env
 */
export async function start(args, pattern, env = {}) {
  const child = spawn(program("beachd"), args, { env, stdio: ["ignore", "pipe", "ignore"] });
  const exited = once(child, "exit");
  /** @param {NodeJS.Signals} signal */
  const stop = async (signal = "SIGINT") => {
    child.kill(signal);
    return (await exited)[0];
  };
  for await (const line of createInterface({ input: child.stdout })) {
    const match = line.match(pattern);
    if (match) return { match, stop };
  }
  assert.fail(`beachd ${args.join(" ")} has ended before it printed ${pattern}`);
}

/** @param {NodeJS.ProcessEnv} [env] @param {number} [port] */
export async function startDemo(env, port) {
  port ??= await freePorts();
  const { match, stop } = await start(["demo", `--port=${port}`], /http:\S+/, env);
  return { port, address: match[0], stop };
}

/** @param {import("playwright-core").Page} page */
export const leaderOf = async (page) => (await page.locator("#leader", { hasText: "leads" }).textContent())?.match(/\d+/)?.[0] ?? assert.fail("no leader");

/** @typedef {import("playwright-core").Page} Page */

/** @param {Page} page @param {string} selector @param {string | RegExp} [hasText] @param {{ timeout?: number }} [options] */
export const shows = (page, selector, hasText, options) => page.locator(selector, { hasText }).first().waitFor(options);
/** @param {Page} page @param {string} name */
export const press = (page, name) => page.getByRole("button", { name, exact: true }).click();
/** @param {number} port @param {string[]} args */
export const beachctl = (port, ...args) => execFileSync(program("beachctl"), [`--endpoints=127.0.0.1:${port}`, "--timeout=30s", ...args], { env: {} }).toString();

/** Asserts that each label on the page has a tooltip. @param {Page} page */
export async function assertExplained(page) {
  const labels = page.locator("h2, h3, thead th, dt, .bar > :first-child, .key, #demo button, [data-label]");
  const unexplained = await labels.evaluateAll((all) => all
    .filter((label) => !label.matches("[title], :has([title]), title:not(:empty)"))
    .map((label) => label.outerHTML));
  assert.deepEqual(unexplained, []);
}
