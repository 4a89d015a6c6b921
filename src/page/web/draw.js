// Draws a frame. The live page and a replay both use this module.

import { clusterPanel, leaderOf } from "./cluster.js";
import { byId, h, onPress, patch } from "./dom.js";
import { findingsPanel } from "./findings.js";
import { logPanel } from "./log.js";
import { lsmPanel } from "./lsm.js";
import { requestsPanel } from "./requests.js";

/** @type {import("./frame.js").Frame | undefined} */
let drawn;
/**
 * The node that the viewer has chosen. Without a choice, the panels follow the leader.
 * @type {number | undefined}
 */
let chosenNode;

onPress("choose", (node) => {
  chosenNode = Number(node);
  if (drawn) draw(drawn);
});

onPress("show", (id) => byId(id).scrollIntoView());

/** @param {import("./frame.js").Frame} frame @param {number} shown */
function nodeChooser({ nodes }, shown) {
  const buttons = nodes.map(({ node }) => h("button", { "data-choose": node, "aria-pressed": String(node === shown), "aria-label": `Node ${node}` }, String(node)));
  return h("span.choice", { role: "group", "aria-label": "Node" }, h("span.quiet", {}, "Node"), buttons);
}

/**
 * Sets the heading and the first line.
 * @param {string} subject
 * @param {[string, string]} verdict A class and a sentence.
 */
export function drawHeader(subject, [kind, sentence]) {
  document.title = `${subject} · BeachDB`;
  patch(byId("subject"), [subject]);
  byId("verdict").className = kind;
  patch(byId("verdict"), [sentence, kind === "bad" && drawn?.via ? h("button", { "data-show": "findings" }, "What to do") : null]);
}

/** @param {import("./frame.js").Frame} frame */
export function draw(frame) {
  drawn = frame;
  const { nodes } = frame;
  const shown = nodes.find(({ node }) => node === chosenNode) ?? leaderOf(frame) ?? nodes.find(({ state }) => state === "up") ?? nodes.at(0);
  // A lesson is about Raft alone.
  const details = shown && frame.caption === null
    ? [requestsPanel(shown, nodeChooser(frame, shown.node)), lsmPanel(shown, nodeChooser(frame, shown.node))]
    : [];
  const [findings, ...rest] = [findingsPanel(frame), clusterPanel(frame), logPanel(frame)];
  patch(byId("panels"), frame.via === null ? [findings, ...rest, ...details] : [...rest, findings, ...details]);
}

/**
 * Gives the nodes that do not reply their last known log.
 * @param {import("./frame.js").NodeState[]} nodes
 * @param {import("./frame.js").NodeState[]} earlier
 */
export function withLastLogs(nodes, earlier) {
  return nodes.map((member) => ({ raft: earlier.find(({ node }) => node === member.node)?.raft, ...member }));
}
