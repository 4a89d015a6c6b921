// The live page must stay true while nodes fail. Each test also checks a node's own page, unless it
// is about a button.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { beachctl, launch, leaderOf, open, press, shows, startDemo } from "./harness.js";

const NODES = [1, 2, 3];
/** The page once took 4 s to notice a silent cluster. */
const AT_ONCE = { timeout: 3000 };

const browser = await launch();
after(() => browser.close());

/** Starts a demo, and opens its page. */
async function setUp(t, options) {
  const demo = await startDemo();
  t.after(() => demo.stop());
  const { page, problems } = await open(browser, demo.address, options);
  t.after(() => page.context().close());
  await shows(page, "#verdict", /^Healthy: 3 of 3/);

  const leader = Number(await leaderOf(page));
  const followers = NODES.filter((node) => node !== leader);
  const openNode = async (node) => {
    const own = await open(browser, `http://127.0.0.1:${demo.port + 100 * node + 2}/`, options);
    t.after(() => own.page.context().close());
    await shows(own.page, "#verdict", /^Healthy: 3 of 3/);
    return own.page;
  };
  return { demo, page, problems, leader, followers, openNode };
}

/** Returns a function that lists each text that the element has had since this call. */
async function record(page, selector) {
  const texts = await page.evaluateHandle((selector) => {
    const texts = new Set();
    new MutationObserver(() => texts.add(document.querySelector(selector).textContent))
      .observe(document.body, { subtree: true, childList: true, characterData: true });
    return texts;
  }, selector);
  return () => texts.evaluate((texts) => [...texts].join("\n"));
}

/** The pairs of texts and controls that cover each other, and those that leave their panel. */
const overlaps = (page) => page.evaluate(() => {
  scrollTo(0, 0);
  const parts = [...document.querySelectorAll("button, input")].map((element) => ({ element, name: element.outerHTML, box: element.getBoundingClientRect() }));
  const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  while (texts.nextNode()) {
    const { parentElement: element, data: name } = texts.currentNode;
    if (!name.trim() || !element.checkVisibility() || element.closest("button")) continue;
    const range = new Range();
    range.selectNode(texts.currentNode);
    parts.push(...[...range.getClientRects()].map((box) => ({ element, name, box })));
  }

  const shared = (a, b, start, end) => Math.min(a[end], b[end]) - Math.max(a[start], b[start]);
  return parts.flatMap(({ element, name, box }, at) => {
    const covered = parts.slice(0, at).filter((other) => shared(box, other.box, "left", "right") > 1 && shared(box, other.box, "top", "bottom") > 1);
    const panel = (element.closest("section") ?? document.body).getBoundingClientRect();
    const isOutside = box.left < panel.left || box.right > panel.right;
    return [...covered.map((other) => `${name} covers ${other.name}`), ...(isOutside ? [`${name} is outside`] : [])];
  });
});

test("a killed follower is a warning at once, and the demo advises its own buttons", async (t) => {
  const { page, problems, leader, followers: [follower], openNode } = await setUp(t);
  const own = await openNode(leader);
  const histories = await Promise.all([page, own].flatMap((it) => [record(it, "#verdict"), record(it, "#findings")]));

  await press(page, `Kill node ${follower}`);
  await shows(page, "#verdict.bad", `node ${follower} is down; one more failure will stop writes`, AT_ONCE);
  await shows(own, "#verdict.bad", `node ${follower} does not respond`, AT_ONCE);
  for (const history of histories) assert.doesNotMatch(await history(), /Healthy: 2|replies to the other nodes/);
  await shows(page, "#findings", "Press Restart");
  await shows(own, "#findings", "member replace");

  await press(page, `Restart node ${follower}`);
  await shows(page, "#verdict", /^Healthy/);
  for (const [fault, remedy] of [["Pause", "Resume"], ["Isolate", "Reconnect"]]) {
    await press(page, `${fault} node ${follower}`);
    await shows(page, "#findings", `Press ${remedy}`, AT_ONCE);
    await shows(own, "#verdict.bad", `node ${follower} does not respond`);
    await press(page, `${remedy} node ${follower}`);
    await shows(page, "#verdict", /^Healthy/);
    await shows(own, "#verdict", /^Healthy/);
  }
  await shows(page, "#findings", `Node ${follower} was paused`);
  assert.doesNotMatch(await histories[1](), /--\w|kill -|journalctl|firewall|member replace|check /i);
  assert.doesNotMatch(await histories[2](), /Healthy: 2/);
  assert.deepEqual(problems, []);
});

test("a cluster without a running node is not healthy", async (t) => {
  const { page, leader, openNode } = await setUp(t);
  const own = await openNode(leader);

  for (const [fault, remedy, state] of [["Pause", "Resume", "paused"], ["Kill", "Restart", "down"]]) {
    for (const node of NODES) await press(page, `${fault} node ${node}`);
    await Promise.all([
      shows(own, "#verdict.lost", "State unknown", AT_ONCE),
      ...NODES.map((node) => shows(page, `#cluster tr[data-node="${node}"]`, state, AT_ONCE)),
    ]);
    assert.match(await page.locator("#verdict").textContent(), /^Not healthy: .*writes have stopped/);

    await press(page, `${remedy} node 1`);
    await shows(page, '#cluster tr[data-node="1"]:not(.absent)', /./);
    assert.doesNotMatch(await page.locator("#findings").textContent(), /Wait/, "waiting brings no majority");
    for (const node of [2, 3]) await press(page, `${remedy} node ${node}`);
    await shows(page, "#verdict", /^Healthy: 3 of 3/);
    await shows(own, "#verdict", /^Healthy: 3 of 3/);
  }
});

test("each election is listed once, and only for its own cluster", async (t) => {
  const { demo, page, leader, followers: [follower], openNode } = await setUp(t);
  const own = await openNode(follower);
  const events = (page, hasText) => page.locator("#cluster .events li", { hasText });

  // An isolated follower causes the same two sentences each time.
  const lost = `Node ${follower} hears no leader`;
  const before = await events(page, lost).count();
  for (const times of [1, 2]) {
    await press(page, `Isolate node ${follower}`);
    await shows(page, `#cluster tr[data-node="${follower}"]`, "pre-candidate");
    await press(page, `Reconnect node ${follower}`);
    for (const it of [page, own]) {
      await shows(it, "#cluster .events li:first-child", `Node ${follower} follows`);
      await shows(it, "#verdict", /^Healthy/);
      const texts = await events(it).allTextContents();
      const newest = texts.slice(0, 2 * times).map((text) => text.match(/Node \d \w+/)[0]);
      assert.deepEqual(newest, Array(times).fill([`Node ${follower} follows`, `Node ${follower} hears`]).flat());
      assert.ok((await events(it, lost).count()) <= before + times, texts.join("\n"));
    }
  }

  // The new demo has the same address and name. Its page must equal a newly opened one.
  await press(page, `Kill node ${leader}`);
  await shows(page, "#leader", new RegExp(`Node [^${leader}] leads`));
  await demo.stop();
  await shows(page, "#verdict.lost", "State unknown");
  const next = await startDemo({}, demo.port);
  t.after(() => next.stop());
  await page.evaluate((address) => location.assign(address), next.address);
  for (const it of [page, own]) {
    await shows(it, "#verdict", /^Healthy: 3 of 3/);
    const fresh = await open(browser, it.url());
    await shows(fresh.page, "#verdict", /^Healthy: 3 of 3/);
    const sentences = async (page) => (await events(page).allTextContents()).map((text) => text.split("ago")[1]).sort();
    assert.deepEqual(await sentences(it), await sentences(fresh.page));
    await fresh.page.context().close();
  }
  await press(page, "Kill node 1");
  await shows(page, "#verdict", "node 1 is down");
});

test("a write during an election names the election", async (t) => {
  const { demo, page, leader, followers: [follower], openNode } = await setUp(t);
  const own = await openNode(follower);

  await press(page, `Kill node ${leader}`);
  await shows(page, "#verdict", `node ${leader} is down`);
  beachctl(demo.port + 100 * follower, "put", "during", "election");
  assert.match(beachctl(demo.port + 100 * follower, "slowlog"), /waited for the election of node \d/);
  for (const it of [page, own]) {
    await it.locator(`#requests [data-choose="${follower}"]`).click();
    await shows(it, "#requests li", /(PUT|WRITE).*waited for the election of node \d in term \d/);
  }
});

test("a double-click kills once, even with seven tabs", async (t) => {
  const { demo, page, leader, followers: [follower], openNode } = await setUp(t);
  const openTabs = async (first) => {
    for (let tabs = 1; tabs < 7; tabs++) {
      const tab = await first.context().newPage();
      await tab.goto(first.url());
      await shows(tab, "#verdict", /^Healthy: 3 of 3/);
    }
  };
  const own = await openNode(leader);
  await openTabs(own);
  await own.context().close();
  await openTabs(page);

  const posts = [];
  page.on("request", (request) => request.method() === "POST" && posts.push(new URL(request.url()).pathname));
  await page.bringToFront();
  await press(page, `Kill node ${follower}`);
  await page.getByRole("button", { name: `Restart node ${follower}` }).click({ trial: true });
  await page.mouse.down({ clickCount: 2 });
  await page.mouse.up({ clickCount: 2 });
  await press(page, "Off");
  await shows(page, '#demo [aria-pressed="true"]', "Off");
  assert.deepEqual(posts, [`/demo/kill/${follower}`, "/demo/load/off"]);
  await assert.rejects(fetch(`http://127.0.0.1:${demo.port + 100 * follower + 2}/healthz`));
});

test("a phone shows no overlaps, and the warning while scrolled down", async (t) => {
  const { demo, page, leader, followers: [follower], openNode } = await setUp(t, { viewport: { width: 360, height: 700 } });
  const own = await openNode(follower);
  await press(page, "Write");
  await shows(page, "#write td", /\.sst/);
  for (const it of [page, own]) assert.deepEqual(await overlaps(it), []);

  await press(page, `Isolate node ${leader}`);
  await shows(page, "#conflict", "diverges");
  for (const it of [page, own]) {
    assert.deepEqual(await overlaps(it), []);
    assert.equal(await it.evaluate(() => document.documentElement.scrollWidth), 360);
  }

  const frame = await own.evaluate(() => new Promise((resolve) => {
    window.channel = new BroadcastChannel(`${origin}/events`);
    window.channel.onmessage = ({ data }) => resolve(JSON.parse(data.data));
  }));
  await demo.stop();
  await shows(own, "#verdict.lost", "State unknown");

  // An older cluster has longer addresses and terms.
  for (const member of frame.nodes) {
    member.address = `beachdb${member.node}.beachdb.production.svc.cluster.local:7400`;
    if (member.raft) Object.assign(member.raft, { terms: [[1, 12]], applied: member.raft.last });
  }
  await own.evaluate((data) => window.channel.postMessage({ type: "message", data }), JSON.stringify(frame));
  await shows(own, "#cluster", "cluster.local");
  assert.deepEqual(await overlaps(own), []);

  for (const it of [page, own]) {
    await shows(it, "#verdict.lost", "State unknown");
    for (const width of [360, 1366]) {
      await it.setViewportSize({ width, height: 500 });
      const isOnTop = await it.locator("#verdict").evaluate((verdict) => {
        scrollTo(0, document.body.scrollHeight);
        const { x, y, width, height } = verdict.getBoundingClientRect();
        return scrollY > 200 && document.elementFromPoint(x + width / 2, y + height / 2) === verdict;
      });
      assert.ok(isOnTop, `at ${width} px`);
    }
  }
});
