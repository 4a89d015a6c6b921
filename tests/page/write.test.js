// A visitor's write in the demo, compared with what beachctl and the nodes' directories show.

import assert from "node:assert/strict";
import { existsSync, mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { assertExplained, beachctl, freePorts, launch, leaderOf, open, press, shows, start, startDemo } from "./harness.js";

const KEY = "<b>ü🏖/?#%";
const VALUE = "<img src=x onerror=alert(1)>\"\\";

const browser = await launch();
const scratch = mkdtempSync(join(tmpdir(), "beachdb-page-"));
test.after(async () => {
  await browser.close();
  rmSync(scratch, { recursive: true });
});

test("a visitor's write", async (t) => {
  const demo = await startDemo({ TMPDIR: scratch });
  t.after(() => demo.stop());
  const { page, problems } = await open(browser, demo.address);
  const leader = Number(await leaderOf(page));
  const follower = leader === 1 ? 2 : 1;
  const row = (node) => `#write tr[data-node="${node}"]`;
  const secret = new URL(demo.address).hash.split("=")[1];
  const post = (port, secret, put) => fetch(`http://127.0.0.1:${port}/demo/put`, { method: "POST", headers: { "X-Demo-Token": secret, "X-Demo-Put": JSON.stringify(put) } });

  await t.test("it stays text, and waits in the memtables of the running nodes", async () => {
    // Just after a flush, the last writes of the load cannot fill the memtables.
    await shows(page, "#lsm", "flushes: 1");
    await press(page, "Off");
    await press(page, `Pause node ${follower}`);
    await shows(page, "#verdict", "is paused");
    await page.getByRole("textbox", { name: "key" }).fill(KEY);
    await page.getByRole("textbox", { name: "value" }).fill(VALUE);
    const put = (key) => JSON.parse(beachctl(demo.port, "--json", "put", key, ""));
    const before = put("before");
    await page.keyboard.press("Enter");
    await shows(page, "#written", `visitor/${KEY} = ${VALUE}`);
    assert.equal(await page.locator("img, b").count(), 0);
    assert.equal(beachctl(demo.port, "get", `visitor/${KEY}`).trimEnd(), VALUE);

    const after = put("after");
    const [index] = (await page.locator("#written").textContent()).match(/[\d,]+(?=\.$)/);
    assert.ok(before.index < Number(index.replace(",", "")) && Number(index.replace(",", "")) < after.index, index);
    const seq = JSON.parse(beachctl(demo.port, "--json", "get", `visitor/${KEY}`)).seq.toLocaleString("en-US");
    await shows(page, row(leader), `index ${index}committedrevision ${seq}not yet`);
    await shows(page, row(follower), "pausednot yet");
    await assertExplained(page);
    await press(page, `Resume node ${follower}`);
    await shows(page, row(follower), `index ${index}committedrevision ${seq}not yet`);
  });

  await t.test("a flush and a compaction move it into files that exist", async () => {
    for (const [act, level] of [[() => press(page, "Light"), 0], [() => beachctl(demo.port + 100 * leader, "compact"), 6]]) {
      await act();
      await shows(page, row(leader), new RegExp(`flushed\\d+\\.sstlevel ${level}`));
      await press(page, "Off");
      const [file] = (await page.locator(`${row(leader)} td`).last().textContent()).match(/\d+\.sst/);
      assert.ok(existsSync(join(scratch, readdirSync(scratch)[0], `node-${leader}`, "engine", file)), file);
    }
  });

  await t.test("only the demo's port accepts it, with the secret and within the limit", async () => {
    const own = demo.port + 100 * leader + 2;
    const replies = await Promise.all([post(own, secret, ["no", "1"]), post(demo.port + 2, "guess", ["no", "2"]), post(demo.port + 2, secret, ["no", "x".repeat(257)])]);
    assert.deepEqual(replies.map(({ status }) => status), [405, 403, 422]);
    assert.equal(beachctl(demo.port, "keys", "visitor/").trimEnd().split("\n").length, 1);

    const node = await open(browser, `http://127.0.0.1:${own}/`);
    await shows(node.page, "#lsm", "Memtable");
    assert.doesNotMatch(await node.page.content(), /visitor\/|<form/);
  });

  await t.test("without a majority, the page reports the failure", async () => {
    for (const node of [1, 2, 3].filter((node) => node !== leader)) await press(page, `Kill node ${node}`);
    await shows(page, "#verdict", "writes have stopped");
    await page.getByRole("textbox", { name: "key" }).fill("late");
    await press(page, "Write");
    await shows(page, "#write .note", /Nothing was written|not confirmed/);
    assert.doesNotMatch(await page.locator("#written").textContent(), /late/);
  });
  assert.deepEqual(problems, []);
});

test("Memtable shows the size of its data", async (t) => {
  const port = await freePorts();
  const node = await start([`--data-dir=${join(scratch, "node")}`, `--listen=127.0.0.1:${port}`, `--peer-listen=127.0.0.1:${port + 1}`, `--http=127.0.0.1:${port + 2}`], /^beachd ready/);
  t.after(() => node.stop());
  const { page } = await open(browser, `http://127.0.0.1:${port + 2}/`);
  await shows(page, "#lsm .bar", /^Memtable\d+ B$/);
  beachctl(port, "put", "key", "x".repeat(20 * 1024));
  await shows(page, "#lsm .bar", /^Memtable20 KiB$/);
});
