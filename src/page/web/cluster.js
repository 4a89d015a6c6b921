// The panel Cluster: the nodes on a circle with their links and messages, their figures, the
// regions, and the last events.

import { count, duration, explained, h, heading, panel, size, svgExplanation, table } from "./dom.js";
import { EXPLANATIONS } from "./labels.js";

/** @typedef {import("./frame.js").Frame} ClusterFrame */
/** @typedef {import("./frame.js").NodeState} Member */
/** @typedef {[number, number]} Point */

const SHOWN_EVENTS = 7;
/** An arrow names the first of these kinds that its link has carried, or else any other kind. */
const TELLING_KINDS = ["vote?", "pre-vote?", "yes", "no", "snapshot", "take over", "mismatch", "append", "ok"];
/** Arrows of these kinds have no label. */
const ROUTINE_KINDS = ["ok", "heartbeat"];

/** The leader of the highest term. @param {ClusterFrame} frame */
export function leaderOf({ nodes }) {
  const leaders = nodes.filter(({ state, raft }) => state === "up" && raft?.role === "leader");
  return leaders.sort((a, b) => (b.raft?.term ?? 0) - (a.raft?.term ?? 0)).at(0);
}

/** The class with the color of a term. @param {number} term */
export const termColor = (term) => `term-${term % 6}`;

/** @param {Member} member @param {ClusterFrame} frame */
function roleOf({ node, state, raft, lifecycle, is_isolated: isIsolated }, frame) {
  if (state !== "up" || !raft) return state;

  // A leader without a majority soon steps down, but its conflicting entries still identify it.
  const hasLed = raft.role === "leader" || (isIsolated && frame.conflict?.node === node && frame.conflict.term === raft.term);
  if (hasLed && raft.term < (leaderOf(frame)?.raft?.term ?? 0)) return "deposed";
  if (isIsolated) return raft.role;

  // A replaying node takes part in elections, so its role matters more.
  if (lifecycle && lifecycle !== "serving" && lifecycle !== "replaying") return lifecycle;
  return raft.member === "learner" ? "learner" : raft.role;
}

/** The label that explains a role. Rare states share the general one. @param {string} role */
const roleLabel = (role) => (role in EXPLANATIONS ? role : "Role");

/**
 * The point at a distance along the way from `a` to `b`, moved to the right by `aside`.
 * @param {Point} a @param {Point} b @param {number} along @param {number} aside
 * @returns {Point}
 */
function between([ax, ay], [bx, by], along, aside) {
  const length = Math.hypot(bx - ax, by - ay) || 1;
  const [dx, dy] = [(bx - ax) / length, (by - ay) / length];
  const distance = along < 0 ? length + along : along < 1 ? along * length : along;
  return [ax + dx * distance - dy * aside, ay + dy * distance + dx * aside];
}

/** @param {Member} a @param {Member} b @param {Point} from @param {Point} to */
function linkLine(a, b, from, to) {
  const links = [a, b].flatMap((end) => (end.state === "up" ? end.links ?? [] : []).filter((link) => link.to === (end === a ? b : a).node));
  const isDown = [a, b].some(({ state }) => state === "down" || (state === "no reply" && links.length === 0)) || links.some(({ state }) => state === "down");
  const state = isDown ? "down" : links.some((link) => link.state === "slow") ? "slow" : "up";
  const trip = links.find((link) => link.round_trip_us)?.round_trip_us;
  const [x, y] = between(from, to, 0.5, 0);
  const label = state === "up" ? trip && duration(trip) : state === "slow" ? "slow" : a.state === "up" && b.state === "up" && "cut";
  return h(`g.link.${state}`, {}, svgExplanation("Link"), h("path", { d: `M${from}L${to}` }), label ? h("text.halo", { x, y }, label) : null);
}

/**
 * @param {import("./frame.js").Messages[]} all On one link.
 * @param {Point} from
 * @param {Point} to
 * @param {number} radius
 */
function arrow(all, from, to, radius) {
  const rank = (/** @type {string} */ kind) => (TELLING_KINDS.includes(kind) ? TELLING_KINDS.indexOf(kind) : TELLING_KINDS.length);
  const [{ kind, lost }] = [...all].sort((a, b) => rank(a.kind) - rank(b.kind) || Number(a.lost) - Number(b.lost));
  const tip = between(from, to, lost ? 0.5 : -radius - 5, 6);
  const start = between(from, to, radius + 4, 6);
  const barbs = [4, -4].map((aside) => between(start, tip, -9, aside));
  const [x, y] = between(from, to, 0.38, 17);
  const label = lost ? "lost" : ROUTINE_KINDS.includes(kind) ? null : kind;
  return h(lost ? "g.message.lost" : "g.message", {}, svgExplanation(lost ? "lost" : kind),
    h("path", { d: `M${start}L${tip}M${barbs[0]}L${tip}L${barbs[1]}` }), label && h("text.halo", { x, y }, label));
}

/** @param {ClusterFrame} frame */
function ring(frame) {
  const { nodes, messages } = frame;
  const radius = nodes.length > 5 ? Math.max(190 / nodes.length, 10) : nodes.length > 3 ? 36 : 42;
  /** @type {Point[]} */
  const points = nodes.map((_, at) => {
    const angle = (2 * Math.PI * at) / nodes.length;
    return nodes.length === 1 ? [200, 160] : [200 + 158 * Math.sin(angle), (nodes.length === 3 ? 190 : 165) - 126 * Math.cos(angle)];
  });
  const pairs = nodes.flatMap((a, i) => nodes.map((b, j) => ({ a, b, i, j })));
  const links = pairs.filter(({ a, b, i, j }) => i < j && ![a.state, b.state].includes("no replica")).map(({ a, b, i, j }) => linkLine(a, b, points[i], points[j]));
  const arrows = pairs.map(({ a, b, i, j }) => {
    const carried = messages.filter(({ from, to }) => from === a.node && to === b.node);
    return carried.length > 0 && arrow(carried, points[i], points[j], radius);
  });
  const circles = nodes.map((member, at) => {
    const [x, y] = points[at];
    const color = member.state === "up" && member.raft ? termColor(member.raft.term) : "absent";
    const role = roleOf(member, frame);
    return h(`g.node.${color}`, { "data-role": role }, svgExplanation(roleLabel(role)),
      h("circle", { cx: x, cy: y, r: radius }),
      h("text.number", { x, y: radius > 25 ? y - 9 : y }, String(member.node)),
      radius > 25 && h("text", { x, y: y + 12 }, role.replace("pre-candidate", "pre-vote")));
  });
  return h("svg.ring", { viewBox: nodes.length === 3 ? "15 15 370 285" : "0 0 400 330", role: "img", "aria-label": "The nodes and their links" }, links, arrows, circles);
}

/** @param {ClusterFrame} frame */
function nodeTable(frame) {
  const commit = Math.max(0, ...frame.nodes.map(({ raft }) => raft?.commit ?? 0));
  const rows = frame.nodes.map((member) => {
    const { node, state, raft, address, disk_free_bytes: free } = member;
    const known = state === "up" ? raft : undefined;
    const behind = known && Math.max((leaderOf(frame)?.raft?.commit ?? commit) - known.applied, 0);
    const lag = known?.gets_snapshot ? "snapshot" : behind === undefined ? "–" : count(behind);
    const role = roleOf(member, frame);
    const roleCell = [explained("span", roleLabel(role), role), member.is_isolated && explained("strong.isolated", "isolated")];
    const cells = [roleCell, known ? count(known.term) : "–", lag, known && free && frame.via !== null ? size(free) : "–"];
    return h(state === "up" ? "tr" : "tr.absent", { "data-node": node },
      h("th", { scope: "row" }, `Node ${node}`, address && h("small", {}, address)),
      cells.slice(0, frame.via === null ? 3 : 4).map((cell) => h("td", {}, cell)));
  });
  return table(["Node", "Role", "Term", "Lag", "Disk free"].slice(0, frame.via === null ? 4 : 5), rows);
}

/** @param {ClusterFrame} frame */
function eventList({ events, at_ms: now, via }) {
  const items = events.slice(-SHOWN_EVENTS).reverse().map(({ at_ms: at, text }) => {
    const when = via === null ? `${(at / 1e3).toFixed(3)} s` : `${duration(Math.max(now - at, 1e3) * 1e3).replace(".0", "")} ago`;
    return h("li", {}, h("time", {}, when), text);
  });
  return [heading(via === null ? "Elections and faults" : "Elections"), items.length > 0 ? h("ol.events", {}, items) : h("p.quiet", {}, "None yet.")];
}

/** @param {ClusterFrame} frame */
function regionTable({ regions }) {
  if (regions.length === 0) return [];
  const rows = regions.map(({ id, leader, voters, is_own: isOwn }) =>
    h("tr", {}, h("th", { scope: "row" }, `Region ${id}`, isOwn && h("small", {}, "this page")), h("td", {}, leader || "unknown"), h("td", {}, count(voters.length))));
  const hint = "Each region has its own page. The ports of consecutive regions are 100 apart.";
  return [heading("Regions"), table(["Region", "Leader", "Voters"], rows), h("p.quiet", {}, hint)];
}

/** @param {ClusterFrame} frame */
export function clusterPanel(frame) {
  const leader = leaderOf(frame);
  const silent = frame.nodes.find(({ node, state }) => state !== "up" && frame.via !== null && frame.nodes.some((other) => other.state === "up" && other.raft?.leader === node));
  const otherwise = silent ? `The leader, node ${silent.node}, does not reply` : "No leader";
  const aside = h("span.quiet", { id: "leader" }, leader ? `Node ${leader.node} leads term ${leader.raft?.term}` : otherwise);
  return panel("cluster", "Cluster", aside, h("div.columns", {}, ring(frame), h("div", {}, nodeTable(frame), regionTable(frame)), h("div", {}, eventList(frame))));
}
