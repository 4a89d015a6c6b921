// Draws a frame. The live page and a replay both use this module.

import { clusterPanel, leaderOf } from "./cluster.js";
import { byId, h, onPress, patch } from "./dom.js";
import { findingsPanel } from "./findings.js";
import { EXPLANATIONS } from "./labels.js";
import { logPanel } from "./log.js";
import { lsmPanel } from "./lsm.js";
import { recordsPanel } from "./records.js";
import { requestsPanel } from "./requests.js";
import { storagePanel } from "./storage.js";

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
  patch(byId("verdict"), [sentence, ["bad", "warning"].includes(kind) && drawn?.via ? h("button", { "data-show": "findings" }, "What to do") : null]);
}

/** @param {import("./frame.js").Frame} frame */
function lessonPanels(frame) {
  const picture = frame.nodes[0].storage;
  if (picture) return [storagePanel(picture)];
  return [clusterPanel(frame), logPanel(frame), ...frame.nodes.map(recordsPanel)];
}

/** @param {import("./frame.js").Frame} frame */
function clusterPanels(frame) {
  const { nodes } = frame;
  const shown = nodes.find(({ node }) => node === chosenNode) ?? leaderOf(frame) ?? nodes.find(({ state }) => state === "up") ?? nodes.at(0);
  const details = shown
    ? [requestsPanel(shown, nodeChooser(frame, shown.node)), lsmPanel(shown, nodeChooser(frame, shown.node))]
    : [];
  const [findings, ...rest] = [findingsPanel(frame), clusterPanel(frame), logPanel(frame)];
  return frame.via === null ? [findings, ...rest, ...details] : [...rest, findings, ...details];
}

/** Lists the explanations of the labels on the page, because a tooltip needs a mouse. */
function drawGlossary() {
  const labels = new Set([...document.querySelectorAll("[data-label]")].map((element) => element.getAttribute("data-label")));
  const used = Object.entries(EXPLANATIONS).filter(([label]) => labels.has(label));
  patch(byId("glossary"), used.map(([label, text]) => h("li", {}, h("strong", {}, label), " ", text)));
}

/** @param {import("./frame.js").Frame} frame */
export function draw(frame) {
  drawn = frame;
  patch(byId("panels"), frame.caption === null ? clusterPanels(frame) : lessonPanels(frame));
  drawGlossary();
}

/**
 * Gives the nodes that do not reply their last known log.
 * @param {import("./frame.js").NodeState[]} nodes
 * @param {import("./frame.js").NodeState[]} earlier
 */
export function withLastLogs(nodes, earlier) {
  return nodes.map((member) => ({ raft: earlier.find(({ node }) => node === member.node)?.raft, ...member }));
}
