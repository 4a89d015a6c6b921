// The demo's panel Your write: a form for one key, and the stages of that write on each node.

import { count, explained, explanation, h, panel, table } from "./dom.js";

/**
 * @typedef {object} Write An acknowledged write, as `src/demo/visitor.rs` publishes it.
 * @property {string} key
 * @property {string} value
 * @property {number} index
 * @property {number} seq
 * @property {Record<number, Place | undefined>} places By node.
 */

/** @typedef {{is_flushed: boolean, file?: string, level?: number}} Place */
/** @typedef {import("./frame.js").NodeState} Member */

/** @param {import("./frame.js").Raft | undefined} raft @param {number} index */
const termAt = (raft, index) => raft?.terms.findLast(([start]) => start <= index)?.[1];

const waiting = () => h("td.quiet", {}, "not yet");
/** @param {string} text */
const passed = (text) => h("td", {}, text);
/** A stage that contains the write now. @param {string} text @param {string} [detail] */
const holding = (text, detail) => h("td.holds", {}, text, detail && h("small", {}, detail));

/** @param {Member} member @param {Write} write @param {number | undefined} term Of the entry. */
function stages({ node, state, raft }, { index, seq, places }, term) {
  const place = places[node];
  const flushed = place?.file ? holding(place.file, `level ${place.level}`) : passed("dropped, because the key has changed");
  const sstable = place?.is_flushed ? flushed : waiting();
  if (state !== "up" || !raft) return [h("td.quiet", { colspan: 3 }, state), sstable];

  // The files are read more often than frames arrive. A deposed leader may have a different entry
  // at this index.
  const isApplied = raft.applied >= index || place?.is_flushed;
  const isCommitted = raft.commit >= index || isApplied;
  const isAppended = isCommitted || (raft.last >= index && term !== undefined && termAt(raft, index) === term);

  const log = raft.first > index ? passed("removed") : holding(`index ${count(index)}`);
  const memtable = place?.is_flushed ? passed("flushed") : holding(`revision ${count(seq)}`);
  return [isAppended ? log : waiting(), isCommitted ? passed("committed") : waiting(), isApplied ? memtable : waiting(), sstable];
}

/** @param {Write} write @param {Member[]} nodes */
function journey(write, nodes) {
  const term = termAt(nodes.find(({ raft }) => raft && raft.commit >= write.index)?.raft, write.index);
  const rows = nodes.map((member) => h("tr", { "data-node": member.node }, h("th", { scope: "row" }, `Node ${member.node}`), stages(member, write, term)));
  return [
    h("p", { id: "written" }, h("code", {}, write.key), " = ", h("code", {}, write.value), ` is log entry ${count(write.index)}.`),
    table(["Node", "Log", "Commit", "Memtable", "Sstable"], rows),
    h("p.quiet", {}, "A node flushes its memtable when the load has filled it. To see a follower lag, pause it before you write."),
  ];
}

/**
 * @param {Write | null} write
 * @param {Member[]} nodes
 * @param {boolean} disabled
 * @param {string} notice The progress or the failure of this tab's write.
 */
export function writePanel(write, nodes, disabled, notice) {
  const field = (/** @type {string} */ name, /** @type {string} */ label, /** @type {string} */ value) =>
    h("label", {}, label, h("input", { name, value, "aria-label": name, maxlength: 64, required: true, autocomplete: "off" }));
  const form = h("form.choice", {}, field("key", "visitor/", "beach"), field("value", "=", "sand"), h("button", { disabled, ...explanation("Write") }, "Write"));
  return panel("write", explained("h2", "Your write"), form, h("p.note", { role: "status" }, notice), write && journey(write, nodes));
}
