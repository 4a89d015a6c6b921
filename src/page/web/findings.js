// The panel Findings, and the first line of the page.

import { capital, counted, explanation, h, panel } from "./dom.js";

/** @type {Record<string, string>} */
const LEVELS = { now: "Act now", soon: "Soon", note: "Note" };

/**
 * The answer to "is it healthy?": a class and a sentence.
 * @param {import("./frame.js").Frame} frame
 * @returns {[string, string]}
 */
export function verdict({ findings, nodes }) {
  const urgent = findings.find(({ level }) => level === "now");
  if (urgent) return ["bad", `Not healthy: ${urgent.what}.`];
  const up = nodes.filter(({ state }) => state === "up").length;

  // The doctor tolerates some silent members, such as a learner, but the first line must not.
  if (up < nodes.length) return ["warning", `Warning: ${up} of ${counted(nodes.length, "node")} ${up === 1 ? "replies" : "reply"}.`];

  const rest = findings.length > 0 ? ` There ${findings.length > 1 ? "are" : "is"} ${counted(findings.length, "finding")}, but nothing urgent.` : "";
  return ["good", `Healthy: ${up} of ${counted(nodes.length, "node")} ${nodes.length > 1 ? "reply" : "replies"}.${rest}`];
}

/** @param {import("./frame.js").Frame} frame */
export function findingsPanel({ archive, findings, via }) {
  if (via === null && findings.length === 0) return null;
  const items = findings.map(({ level, what, seen, todo }) =>
    h("li", {},
      h("span.level", { "data-level": level, ...explanation(LEVELS[level]) }, LEVELS[level] ?? level),
      h("div", {}, h("strong", {}, capital(what)), h("p.quiet", {}, capital(seen)), h("p", {}, capital(todo)))));
  const aside = via !== null && h("span.quiet", {}, "From the rules of beachctl doctor");
  const list = items.length > 0 ? h("ul", {}, items) : h("p.quiet", {}, "Nothing to do.");
  return panel("findings", "Findings", aside, list, archive !== undefined && h("p.quiet", {}, `The archive is ${archive}.`));
}
