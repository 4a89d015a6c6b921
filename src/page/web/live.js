// The live page: draws the frames that `stream.js` receives, and warns if they stop.

import { trackConflict } from "./conflict.js";
import { drawDemo } from "./demo.js";
import { byId } from "./dom.js";
import { draw, drawHeader, withLastLogs } from "./draw.js";
import { verdict } from "./findings.js";

/** A frame comes every second, and up to 400 ms later if a member is silent. */
const SILENCE_MS = 2000;
const KEPT_EVENTS = 50;

/** @type {import("./frame.js").Frame | undefined} */
let last;
/** @type {import("./demo.js").Demo | undefined} */
let demo;
let silence = 0;

function subject() {
  if (!last) return "connecting";
  const isSeen = last.nodes.some(({ node, state }) => node === last?.via && state === "up");
  return isSeen ? `${last.cluster}, seen from node ${last.via}` : last.cluster;
}

/** @param {string} sentence */
function showLost(sentence) {
  clearTimeout(silence);
  drawHeader(subject(), ["lost", last ? `${sentence} The panels show the last known state.` : sentence]);
}

function expectFrame() {
  clearTimeout(silence);
  silence = setTimeout(() => showLost("State unknown: no node replies."), SILENCE_MS);
}

/** @param {import("./frame.js").Frame} frame */
function take(frame) {
  // Another cluster may take over the address, and even the name.
  const earlier = last?.cluster_uid === frame.cluster_uid ? last : undefined;

  // A node forgets its events when it restarts, so the page keeps them.
  const events = new Map([...frame.events, ...(earlier?.events ?? [])].map((event) => [event.id, event]));
  const sorted = [...events.values()].sort((a, b) => a.at_ms - b.at_ms).slice(-KEPT_EVENTS);

  last = { ...frame, events: sorted, nodes: withLastLogs(frame.nodes, earlier?.nodes ?? []), conflict: trackConflict(frame, earlier?.conflict) };
  draw(last);
  drawHeader(subject(), verdict(last));
  expectFrame();
}

new BroadcastChannel(new URL("../events", import.meta.url).href).addEventListener("message", ({ data: { type, data } }) => {
  if (type === "error") {
    demo = undefined;
    return showLost("State unknown: the connection is lost, and the page is reconnecting.");
  }
  if (type === "demo") demo = JSON.parse(data);
  else take(JSON.parse(data));
  if (demo) drawDemo(demo, last?.nodes ?? []);
  else byId("controls").replaceChildren();
});

// Some browsers for phones have no shared workers.
const stream = new (globalThis.SharedWorker ?? Worker)(new URL("stream.js", import.meta.url), { type: "module" });
stream.addEventListener("error", () => showLost("The page has not loaded completely. Reload it."));
drawHeader(subject(), ["", "Waiting for the first frame."]);
