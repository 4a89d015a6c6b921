// The panel Log: the last entries of each node, colored by term, with the commit and applied marks.

import { termColor } from "./cluster.js";
import { count, explained, h, panel, percent } from "./dom.js";

/** @typedef {import("./frame.js").Raft} Log */
/** @typedef {import("./frame.js").Conflict} LogConflict */

/** The panel shows at least this many indices, and draws each entry up to the second number. */
const FEWEST_INDICES = 8;
const MOST_CELLS = 40;
/** The start of the last term stays in view for this many entries. */
const TERM_IN_VIEW = 2000;
/** The view of a conflict includes this many entries on each side. */
const AROUND_CONFLICT = 8;

/**
 * The first index in view, and the one after the last. The view includes each log's end.
 * @param {Log[]} logs
 * @returns {[number, number]}
 */
function indicesInView(logs) {
  const last = Math.max(...logs.map((log) => log.last));
  const lastTermStart = Math.max(...logs.map(({ terms }) => terms.slice(1).at(-1)?.[0] ?? 0));
  const oldest = Math.min(...logs.map((log) => log.applied), lastTermStart > 0 && last - lastTermStart < TERM_IN_VIEW ? lastTermStart : last);
  const from = Math.max(1, Math.floor(last - Math.max(1.2 * (last - oldest), 24)));
  return [from, Math.max(last + 1, from + FEWEST_INDICES)];
}

/** @param {LogConflict} conflict @returns {[number, number]} */
const indicesAround = ({ first, last }) => [Math.max(1, first - AROUND_CONFLICT), last + 1 + AROUND_CONFLICT];

/** @param {Log} log @param {[number, number]} view @param {LogConflict} [conflict] In this log. */
function entries({ terms, last, commit, applied }, [from, end], conflict) {
  const x = (/** @type {number} */ index) => (index - from) / (end - from);
  // A cell has a label only if its digits fit. This is the share of the width that one digit needs.
  const digit = Math.max(0.018, 13 / innerWidth);
  const shapes = terms.flatMap(([start, term], at) => {
    const [first, after] = [Math.max(start, from), Math.min(terms[at + 1]?.[0] ?? last + 1, end)];
    const step = end - from <= MOST_CELLS ? 1 : after - first;
    const starts = first < after ? Array.from({ length: (after - first) / step }, (_, n) => first + n * step) : [];
    return starts.map((index) =>
      h(`g.entries.${termColor(term)}`, {},
        h("rect", { x: percent(x(index)), width: percent(step / (end - from)), y: 17, height: 22 }),
        step / (end - from) > digit * String(term).length && h("text", { x: percent(x(index + step / 2)), y: 29 }, String(term))));
  });
  const mark = (/** @type {number} */ index, /** @type {string} */ sign, /** @type {number} */ y) =>
    index + 1 >= from && index < end && h("text.mark", { x: percent(x(index + 1)), y }, sign);
  const outline = conflict && h("rect.outline", { x: percent(x(conflict.first)), width: percent(x(conflict.last + 1) - x(conflict.first)), y: 15, height: 26 });
  const continuation = last >= end && h("text", { x: "100%", dx: 9, y: 29 }, "…");
  return h("svg", { "aria-hidden": "true" }, h("rect.track", { width: "100%", y: 17, height: 22 }), shapes, outline, continuation, mark(commit, "▼", 12), mark(applied, "△", 45));
}

/**
 * Names each index if there are few, or else the first and the last.
 * @param {[number, number]} view
 */
function indexAxis([from, end]) {
  const namesAll = end - from <= FEWEST_INDICES;
  const indices = namesAll ? Array.from({ length: end - from }, (_, n) => from + n) : [from, end - 1];
  return h(namesAll ? "div.axis.cells" : "div.axis", {}, indices.map((index) => h("span", {}, count(index))));
}

/** @param {LogConflict} conflict */
function conflictNote({ node, term, first, last, replacedAtMs }) {
  const range = first === last ? `entry ${count(first)}` : `entries ${count(first)} to ${count(last)}`;
  const text = replacedAtMs === undefined
    ? `The log of node ${node} diverges. It has ${range} from the deposed leader of term ${term}, which lost its majority. The new leader wrote different entries there.`
    : `Node ${node} has replaced ${range} of term ${term} with the new leader's data. No acknowledged write is lost, because only uncommitted entries are replaced.`;
  return h(replacedAtMs === undefined ? "p.note" : "p.note.replaced", { id: "conflict" }, text);
}

/** @param {import("./frame.js").Frame} frame */
export function logPanel({ nodes, conflict }) {
  const logs = nodes.flatMap(({ raft }) => raft ?? []);

  // Nodes release old entries. The view stays at a conflict only while all logs have that part.
  const focus = conflict && logs.every(({ first }) => first <= conflict.first) ? conflict : undefined;
  const view = focus ? indicesAround(focus) : logs.length > 0 && indicesInView(logs);

  const rows = nodes.map(({ node, state, raft }) =>
    h(state === "up" ? "div.log" : "div.log.absent", { "data-node": node },
      h("span", {}, `Node ${node}`),
      raft && view ? entries(raft, view, focus?.node === node ? focus : undefined) : h("span.quiet", {}, "unknown"),
      h("span.figure", {}, raft && `${state === "up" ? "ends at" : "ended at"} ${count(raft.last)}`)));
  const axis = view && h("div.log", {}, explained("span.quiet", "Index"), indexAxis(view));
  const legend = h("span.quiet", {}, "Numbers and colors are terms. Gray is not in the log. ", explained("span", "▼ committed"), " ", explained("span", "△ applied"));
  return panel("log", "Log", legend, rows, axis, conflict && conflictNote(conflict));
}
