// The buttons and the counter of `beachd demo`. Only the demo sends the event that shows them.

import { byId, capital, count, explained, explanation, figures, h, onPress, panel, patch } from "./dom.js";
import { writePanel } from "./write.js";

/**
 * @typedef {object} Demo
 * @property {{node: number, process: string, is_isolated: boolean}[]} nodes
 * @property {string[]} loads
 * @property {string} load
 * @property {number} acknowledged
 * @property {number} checked
 * @property {number} lost
 * @property {import("./write.js").Write | null} write
 * @property {[string, string][]} lessons Their names and titles.
 */

const NO_SECRET = "The buttons need the secret in the address that beachd demo printed.";
const WRITING = "The write waits for a majority.";

const secret = () => new URLSearchParams(location.hash.slice(1)).get("token");
/** Why the last button has failed. */
let problem = "";
/** The progress or the failure of the last write. */
let writeNotice = "";

/**
 * Returns why the request has failed, or "".
 * @param {string} path
 * @param {Record<string, string>} headers
 */
async function post(path, headers = {}) {
  const reply = await fetch(`demo/${path}`, { method: "POST", headers: { "X-Demo-Token": secret() ?? "", ...headers } }).catch(() => null);
  if (!reply) return "The demo did not reply.";
  if (reply.status === 403) return NO_SECRET;
  return reply.ok ? "" : reply.text();
}

// A button turns into its opposite, so the second click of a double-click would undo the first.
// A key that is held down would do the same.
byId("controls").addEventListener("click", (event) => {
  if (event.detail < 2 || !(event.target instanceof HTMLButtonElement)) return;
  event.preventDefault();
  event.stopPropagation();
});
byId("controls").addEventListener("keydown", (event) => event.repeat && event.key === "Enter" && event.preventDefault());

onPress("demo", async (path) => {
  problem = await post(path);
});

byId("controls").addEventListener("submit", async (event) => {
  event.preventDefault();
  if (writeNotice === WRITING || !(event.target instanceof HTMLFormElement)) return;

  // A header must be ASCII.
  const json = JSON.stringify([...new FormData(event.target).values()]);
  const ascii = json.replace(/[^ -~]/g, (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`);
  writeNotice = WRITING;
  writeNotice = await post("put", { "X-Demo-Put": ascii });
});

// A new demo has a new secret.
addEventListener("hashchange", () => {
  problem = writeNotice = "";
});

/** @param {Demo["nodes"][number]} member */
function nodeButtons({ node, process, is_isolated: isIsolated }) {
  const actions = [process === "killed" ? "restart" : "kill", process === "paused" ? "resume" : "pause", isIsolated ? "reconnect" : "isolate"];
  const buttons = actions.map((action) => {
    const undoes = ["restart", "resume", "reconnect"].includes(action);
    const disabled = !secret() || (action === "pause" && process === "killed");
    return h(undoes ? "button.undo" : "button", { "data-demo": `${action}/${node}`, "aria-label": `${capital(action)} node ${node}`, disabled, ...explanation(capital(action)) }, capital(action));
  });
  return h("div.choice", {}, h("span", {}, `Node ${node}`), buttons);
}

/** @param {Demo} demo @param {import("./frame.js").NodeState[]} members Those of the last frame. */
export function drawDemo({ nodes, loads, load, acknowledged, checked, lost, write, lessons }, members) {
  const loadButtons = loads.map((name) => h("button", { "data-demo": `load/${name}`, "aria-pressed": String(name === load), disabled: !secret(), ...explanation(capital(name)) }, capital(name)));
  const links = lessons.map(([name, title]) => h("a", { href: `lessons/${name}` }, title));
  const notice = secret() ? problem : NO_SECRET;
  patch(byId("controls"), [
    panel("demo", "Demo", h("nav", { "aria-label": "Lessons" }, explained("span.quiet", "Lessons"), links),
      h("div.buttons", {}, nodes.map(nodeButtons), h("div.choice", { role: "group", "aria-label": "Load" }, explained("span", "Load"), loadButtons)),
      figures([["Writes acknowledged", count(acknowledged)], ["Read back so far", count(checked)], ["Lost", count(lost)]]),
      lost > 0 && h("p.quiet", {}, "A key under demo/ that you have deleted also counts as lost."),
      notice && h("p.quiet", { role: "alert" }, notice)),
    writePanel(write, members, !secret(), writeNotice),
  ]);
}
