// The page in Chromium, with real nodes and with replays. `bash scripts/page.sh` runs these tests.

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { copyFileSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { assertExplained, beachctl, freePorts, launch, leaderOf, open, press, program, shows, start, startDemo } from "./harness.js";

const HOSTILE = "<img src=x onerror=document.title='hit'></script><b>bold</b>";

const browser = await launch();
const scratch = mkdtempSync(join(tmpdir(), "beachdb-page-"));
after(async () => {
  await browser.close();
  rmSync(scratch, { recursive: true });
});

const figure = async (page, name) => Number((await page.locator(`#demo dt:text-is("${name}") + dd`).textContent()).replaceAll(",", ""));
const lastIndex = async (page, node) => Number((await page.locator(`#log [data-node="${node}"] .figure`).textContent()).replace(/\D/g, ""));

/** Follows a lesson's link to a file, and compares the new tab with the file in the checkout. */
async function assertOpens(page, path) {
  const [tab] = await Promise.all([page.context().waitForEvent("page"), page.getByRole("link", { name: path }).click()]);
  await tab.waitForLoadState();
  assert.equal(await tab.locator("pre").textContent(), readFileSync(path, "utf8"));
  await tab.close();
}

async function until(page, holds) {
  for (let attempt = 0; !(await holds()); attempt++) {
    assert.ok(attempt < 600, `never: ${holds}`);
    await page.waitForTimeout(100);
  }
}

test("demo", async (t) => {
  const temporary = join(scratch, "demo");
  mkdirSync(temporary);
  const demo = await startDemo({ TMPDIR: temporary });
  t.after(() => demo.stop());
  const { page, problems } = await open(browser, demo.address);
  await shows(page, "#verdict", /^Healthy: 3 of 3/);

  await t.test("it opens without findings about itself, and explains its labels", async () => {
    assert.doesNotMatch(await page.locator("#findings").textContent(), /one machine|new cluster/);
    await assertExplained(page);
    assert.match(await page.locator("#glossary").textContent(), /Lag The number of committed entries/);
  });

  await t.test("a killed leader is replaced, and catches up", async () => {
    const old = await leaderOf(page);
    await press(page, `Kill node ${old}`);
    await shows(page, "#verdict", `Not healthy: node ${old} is down`);
    await shows(page, "#leader", new RegExp(`Node [^${old}] leads`));
    const leader = await leaderOf(page);
    await shows(page, "#cluster .events", `Node ${leader} leads term`);
    assert.match(beachctl(demo.port, "put", "secret-key", "secret-value"), /OK/);

    const behind = await lastIndex(page, old);
    await until(page, async () => (await lastIndex(page, leader)) > behind + 20);
    await press(page, `Restart node ${old}`);
    await shows(page, `#cluster tr[data-node="${old}"]`, "follower");
    await until(page, async () => (await lastIndex(page, old)) > behind + 20);
    await shows(page, "#verdict", /^Healthy/);
  });

  for (const [fault, remedy] of [["Isolate", "Reconnect"], ["Pause", "Resume"]]) {
    await t.test(`${fault} replaces the leader, by keyboard`, async () => {
      const old = await leaderOf(page);
      await page.getByRole("button", { name: `${fault} node ${old}` }).press("Enter");
      await shows(page, "#leader", new RegExp(`Node [^${old}] leads`));
      await shows(page, "#verdict", "Not healthy");
      if (fault === "Isolate") {
        await shows(page, `#cluster tr[data-node="${old}"]:not(.absent)`, /deposed.*isolated/);
        await shows(page, "#conflict", `The log of node ${old} diverges`);
      }
      await assertExplained(page);

      assert.equal(await page.locator(":focus").textContent(), remedy, "new frames keep the focus");
      await page.keyboard.press("Enter");
      if (fault === "Isolate") await shows(page, "#conflict", `Node ${old} has replaced`);
      await shows(page, "#verdict", /^Healthy/);
    });
  }

  await t.test("the counter reads writes back", async () => {
    const acknowledged = await figure(page, "Writes acknowledged");
    await until(page, async () => (await figure(page, "Read back so far")) > acknowledged);
    assert.equal(await figure(page, "Lost"), 0);
    beachctl(demo.port, "del", beachctl(demo.port, "keys", "demo/").split("\n")[0]);
    await until(page, async () => (await figure(page, "Lost")) === 1);
  });

  await t.test("buttons need the secret, and a node's own page has none", async () => {
    const refused = await fetch(new URL("/demo/kill/1", demo.address), { method: "POST", headers: { "X-Demo-Token": "guess" } });
    assert.equal(refused.status, 403);
    const own = await open(browser, `http://127.0.0.1:${demo.port + 102}/`, { viewport: { width: 360, height: 700 } });
    await shows(own.page, "#verdict", /^Healthy: 3 of 3/);
    await shows(own.page, "#lsm", "Memtable");
    assert.equal(await own.page.locator("#demo").count(), 0);
    assert.doesNotMatch(await own.page.content(), /secret-/);
    assert.equal(await own.page.evaluate(() => document.documentElement.scrollWidth), 360, "it fits a phone");
    assert.deepEqual(own.problems, []);
    await own.page.close();
  });

  await t.test("the load makes a compaction merge sstables", async () => {
    await press(page, "Heavy");
    await shows(page, "#merge", /Merged \d+ sstables/);
    await press(page, "Light");
  });

  await t.test("a node on an empty directory gets the doctor's finding", async () => {
    const follower = (await leaderOf(page)) === "1" ? 2 : 1;
    await press(page, `Kill node ${follower}`);
    await shows(page, "#verdict", `node ${follower} is down`);
    rmSync(join(temporary, readdirSync(temporary)[0], `node-${follower}`), { recursive: true });
    await press(page, `Restart node ${follower}`);
    await shows(page, "#findings", `node ${follower} runs on an empty data directory`);
    await shows(page, "#findings", "No button repairs this");
  });

  await t.test("a lesson has a sentence for each step", async () => {
    await page.getByRole("link", { name: "Figure 8" }).click();
    await shows(page, "#verdict", "Is an entry safe");
    await press(page, "Next");
    await shows(page, "#verdict", "(a) A client writes entry 2");
    await assertOpens(page, "docs/guide/6-raft.md");
  });

  await t.test("each lesson links to the next, and draws its subject on a laptop's screen", async () => {
    await page.setViewportSize({ width: 1366, height: 768 });
    const lessons = [
      ["A torn log", 3, ".torn .sector.missing", "✕"],
      ["A write", 2, '.versions [data-mark="unsynced"]', "crab@4"],
      ["A read", 5, "#result", /get seal → gray.*blocks read: 1/],
      ["A compaction", 6, '.tombstone[data-mark="dropped"]', "eel@7"],
      ["An election", 2, ".message", "pre-vote?"],
      ["A split vote", 3, "#cluster td", "candidate"],
      ["Figure 8", 5, "#log", "ends at 3"],
    ];

    for (const [title, step, selector, text] of lessons) {
      await page.locator("a[rel=next]").click();
      await shows(page, "#subject", title);
      await page.locator("#slider").fill(String(step - 1));
      await shows(page, selector, text);
      await shows(page, "#lesson", /docs\/guide\/.*src\//);
      await assertExplained(page);
      const { y, height } = await page.locator("main").boundingBox();
      assert.ok(y + height <= 768, `${title} needs scrolling`);
    }
  });

  await t.test("a second demo names the port, and Ctrl-C removes everything", async () => {
    const second = spawnSync(program("beachd"), ["demo", `--port=${demo.port}`], { encoding: "utf8" });
    assert.deepEqual([second.status, second.stderr.includes(`port ${demo.port} is in use`)], [1, true]);
    assert.equal(await demo.stop(), 0);
    assert.deepEqual(readdirSync(temporary), []);
    await assert.rejects(fetch(`http://127.0.0.1:${demo.port + 102}/healthz`));
  });
  assert.deepEqual(problems, []);
  await page.close();
});

test("the page recovers from a lost connection, and shows a hostile finding as text", async (t) => {
  const port = await freePorts();
  const args = [`--data-dir=${join(scratch, "node")}`, `--listen=127.0.0.1:${port}`, `--peer-listen=127.0.0.1:${port + 1}`, `--http=127.0.0.1:${port + 2}`];
  let node = await start(args, /^beachd ready/);
  t.after(() => node.stop());
  const { page, problems } = await open(browser, `http://127.0.0.1:${port + 2}/`);
  await shows(page, "#verdict", /^Healthy: 1 of 1/);
  await node.stop("SIGKILL");
  await shows(page, "#verdict", "The connection is lost");
  node = await start(args, /^beachd ready/);
  await shows(page, "#verdict", /^Healthy: 1 of 1/);

  const finding = { level: "now", what: HOSTILE, seen: HOSTILE, todo: HOSTILE };
  const frame = { at_ms: 0, via: 1, cluster: HOSTILE, nodes: [], findings: [finding], events: [], messages: [], regions: [], caption: null };
  await node.stop();
  await shows(page, "#verdict", "The connection is lost");
  await page.evaluate((data) => new BroadcastChannel(`${origin}/events`).postMessage({ type: "message", data }), JSON.stringify(frame));
  await shows(page, "#findings strong", HOSTILE);
  assert.equal(await page.locator("img, b").count(), 0);
  assert.deepEqual(problems, []);
  await page.close();
});

test("a lesson in a file links to the next file, and names the command that writes it", async () => {
  const sim = (args) => execFileSync(program("beach-sim"), args, { cwd: scratch });
  sim(["lesson", "write", "--html", "lesson.html"]);
  const { page, problems } = await open(browser, `file://${scratch}/lesson.html`);

  sim((await page.locator(".next code").textContent()).split(" ").slice(1));
  await page.locator("a[rel=next]").click();
  await shows(page, "#subject", "A read");
  assert.deepEqual(problems, []);
  await page.close();
});

test("a lesson links to its chapter and its code, and only names them outside a checkout", async () => {
  const file = join(scratch, "links.html");
  execFileSync(program("beach-sim"), ["lesson", "read", "--html", file]);
  const { page, problems } = await open(browser, `file://${file}`);
  await assertOpens(page, "docs/guide/3-reads.md");
  await assertOpens(page, "src/sstable/filter.rs");

  const installed = join(scratch, "beach-sim");
  copyFileSync(program("beach-sim"), installed);
  execFileSync(installed, ["lesson", "read", "--html", file]);
  await page.reload();
  await shows(page, "#lesson", "docs/guide/3-reads.md");
  assert.equal(await page.locator("#lesson a code").count(), 0);
  assert.deepEqual(problems, []);
  await page.close();
});

test("a replay has a link for every moment, and opens at a broken rule", async () => {
  const file = join(scratch, "run.html");
  execFileSync(program("beach-sim"), ["run", "--seed=7", "--minutes=0.2", `--html=${file}`]);
  const { page, problems } = await open(browser, `file://${file}`);
  await shows(page, "#verdict", "This run breaks no rule");
  for (let step = 0; !(await page.locator("#leader").textContent()).includes("leads"); step++) {
    assert.ok(step < 100, "no election");
    await press(page, "Next event");
  }
  assert.ok((await page.locator(".message").count()) > 0, "the election has arrows");
  await page.keyboard.press("ArrowRight");
  const linked = await open(browser, page.url());
  assert.equal(await linked.page.locator("main").textContent(), await page.locator("main").textContent());
  await page.locator("#slider").press("End");
  await shows(page, "#cluster .events", /./);
  const end = await page.locator("#moment").textContent();

  // The same page, as if its last step had broken a rule.
  const html = readFileSync(file, "utf8");
  const at = html.lastIndexOf('"findings":[]');
  const finding = JSON.stringify({ level: "now", what: "the rule x is broken", seen: HOSTILE, todo: "" }).replaceAll("<", "\\u003c");
  writeFileSync(file, html.slice(0, at) + html.slice(at).replace("[]", `[${finding}]`));
  const broken = await open(browser, `file://${file}`);
  await shows(broken.page, "#findings", HOSTILE);
  assert.equal(await broken.page.locator("#moment").textContent(), end);
  assert.deepEqual([...problems, ...linked.problems, ...broken.problems], []);
});
