// The book in Chromium, without a server. `bash scripts/page.sh book` runs these tests.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { after, afterEach, test } from "node:test";
import { pathToFileURL } from "node:url";
import { launch, open } from "./harness.js";

const BOOK_DIR = process.env.BOOK_DIR ?? "target/book";
const BOOK = pathToFileURL(`${BOOK_DIR}/`).href;
const LESSONS = {
  "1-log": ["torn-log"],
  "2-sstables": ["write"],
  "3-reads": ["read"],
  "4-compaction": ["compaction"],
  "6-raft": ["election", "split-vote", "figure-8"],
};

const browser = await launch();
after(() => browser.close());

// An emulated color scheme would override the one that a frame inherits from its chapter.
const { page, problems } = await open(browser, "about:blank", { colorScheme: null, offline: true });
page.on("request", (request) => request.url().startsWith(BOOK) || problems.push(`loads ${request.url()}`));
afterEach(() => assert.deepEqual(problems.splice(0), []));

/** @param {string} name */
async function lessonFrame(name) {
  const element = await page.waitForSelector(`#lesson-${name} iframe`);
  await element.scrollIntoViewIfNeeded();
  return (await element.contentFrame()) ?? assert.fail(`${name} has no frame`);
}

test("the sidebar leads to the guide, the manual, the internals, and the specifications", async () => {
  await page.goto(`${BOOK}index.html`);
  for (const name of ["1. The log", "Sizing", "Overload", "The text protocol"]) {
    await page.locator(".chapter-item > span > a").getByText(name, { exact: true }).click();
    await page.locator("main h1", { hasText: name }).waitFor();
  }
});

test("a search leads to a section, and omits the source files", async () => {
  await page.goto(`${BOOK}docs/tables.html`);
  await page.locator("#mdbook-search-toggle").click();
  await page.locator("#mdbook-searchbar").fill("bloom filte");
  await page.keyboard.press("r");
  await page.getByText("search results for 'bloom filter'").waitFor();

  const results = page.locator("#mdbook-searchresults");
  assert.equal(await results.locator('a[href*="source/"]').count(), 0);
  await results.locator('a[href*="guide/3-reads"]').first().click();
  await page.waitForURL(/3-reads\.html.*#./);
  await page.locator("main mark", { hasText: "Bloom" }).first().waitFor();
});

/** @param {string} query */
async function search(query) {
  await page.goto(`${BOOK}index.html?search=${encodeURIComponent(query)}`);
  await page.getByText(`search results for '${query}'`).waitFor();
  const links = await page.locator("#mdbook-searchresults a").evaluateAll((all) => all.map((link) => link.getAttribute("href") ?? ""));
  return links.map((link) => link.replace(/\?[^#]*/, ""));
}

test("a search ranks titles and headings first, and the manual before the internals", async () => {
  for (const [query, first] of [
    ["limits", "docs/limits.html#limits"],
    ["leases", "docs/transactions-and-leases.html#transactions-watches-and-leases"],
    ["fencing", "docs/transactions-and-leases.html#fencing"],
    ["overload", "docs/internals/overload.html#overload"],
  ]) {
    assert.equal((await search(query))[0], first);
  }

  // No heading has this word.
  const isManual = (await search("bytewise")).map((link) => /^docs\/[^/]+$/.test(link));
  assert.ok(isManual[0] && isManual.lastIndexOf(true) < isManual.indexOf(false));
});

test("each lesson runs to its end inside its chapter, and fits its frame", async () => {
  assert.equal(readdirSync(`${BOOK_DIR}/lessons`).length, Object.values(LESSONS).flat().length);
  for (const [chapter, names] of Object.entries(LESSONS)) {
    await page.goto(`${BOOK}docs/guide/${chapter}.html`);
    for (const name of names) {
      const frame = await lessonFrame(name);
      const firstCaption = await frame.locator("#verdict").textContent();
      await frame.getByRole("button", { name: "Next" }).press("Enter");
      await frame.getByText("Step 2 of").waitFor();
      assert.notEqual(await frame.locator("#verdict").textContent(), firstCaption, name);

      await frame.locator("#slider").press("End");
      await frame.getByText(/Step (\d+) of \1$/).waitFor();
      await frame.locator("#panels section").first().waitFor();
      await frame.waitForFunction(() => innerHeight === document.documentElement.offsetHeight + 1);
    }
  }
});

test("a lesson follows the book's theme, and links to its code", async () => {
  await page.goto(`${BOOK}docs/guide/3-reads.html`);
  for (const [theme, scheme] of [["navy", "dark"], ["light", "light"]]) {
    await page.locator(`#mdbook-theme-${theme}`).dispatchEvent("click");
    const frame = await lessonFrame("read");
    await frame.waitForFunction((query) => matchMedia(query).matches, `(prefers-color-scheme: ${scheme})`);
  }

  const path = "src/sstable/filter.rs";
  await page.locator("#lesson-read").getByRole("link", { name: path }).click();
  await page.waitForURL(`${BOOK}source/${path}.html`);
  assert.equal((await page.locator("main pre code").innerText()).trimEnd(), readFileSync(path, "utf8").trimEnd());
});
