// The panel Log: the last entries of each node, colored by term, with the commit and applied marks.

import { termColor } from "./cluster.js";
import { count, h, panel, percent } from "./dom.js";

/** @typedef {import("./frame.js").Raft} Log */

/** The panel shows at least this many indices, and draws each entry up to the second number. */
const FEWEST_INDICES = 8;
const MOST_CELLS = 40;
/** The start of the last term stays in view for this many entries. */
const TERM_IN_VIEW = 2000;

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

/** @param {Log} log @param {[number, number]} view */
function entries({ terms, last, commit, applied }, [from, end]) {
  const x = (/** @type {number} */ index) => (index - from) / (end - from);
  const shapes = terms.flatMap(([start, term], at) => {
    const [first, after] = [Math.max(start, from), terms[at + 1]?.[0] ?? last + 1];
    const step = end - from <= MOST_CELLS ? 1 : after - first;
    const starts = first < after ? Array.from({ length: (after - first) / step }, (_, n) => first + n * step) : [];
    return starts.map((index) =>
      h(`g.entries.${termColor(term)}`, {},
        h("rect", { x: percent(x(index)), width: percent(step / (end - from)), y: 17, height: 22 }),
        step / (end - from) > 0.018 * String(term).length && h("text", { x: percent(x(index + step / 2)), y: 29 }, String(term))));
  });
  const mark = (/** @type {number} */ index, /** @type {string} */ sign, /** @type {number} */ y) =>
    index + 1 >= from && h("text.mark", { x: percent(x(index + 1)), y }, sign);
  return h("svg", { "aria-hidden": "true" }, h("rect.track", { width: "100%", y: 17, height: 22 }), shapes, mark(commit, "▼", 12), mark(applied, "△", 45));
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

/** @param {import("./frame.js").Frame} frame */
export function logPanel({ nodes }) {
  const logs = nodes.flatMap(({ raft }) => raft ?? []);
  const view = logs.length > 0 ? indicesInView(logs) : undefined;
  const rows = nodes.map(({ node, state, raft }) =>
    h(state === "up" ? "div.log" : "div.log.absent", { "data-node": node },
      h("span", {}, `Node ${node}`),
      raft && view ? entries(raft, view) : h("span.quiet", {}, "unknown"),
      h("span.figure", {}, raft && `${state === "up" ? "ends at" : "ended at"} ${count(raft.last)}`)));
  const axis = view && h("div.log", {}, h("span.quiet", {}, "Index"), indexAxis(view));
  return panel("log", "Log", h("span.quiet", {}, "Numbers and colors are terms. Gray is not in the log. ▼ committed △ applied"), rows, axis);
}
