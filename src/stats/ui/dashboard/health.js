// The health of the node, and whether the page is up to date.

import { byId, el, syncChildren, mark, setText, setAttribute, setMark, show } from "./dom.js";
import { clock, count, counted } from "./format.js";
import { checkWarningOf, countIn } from "./group.js";

/** Further reasons and warnings are folded away. */
const SHOWN_CONCERNS = 4;

const verdict = byId("verdict");
const verdictMark = mark();
byId("verdict-mark").append(verdictMark);

/** Shows the health with its reasons and warnings. */
export function showHealth(health, overview, groups) {
  const checkWarnings = groups
    .filter((group) => checkWarningOf(group) !== "")
    .map((group) => `group ${group.label} is Up, but ${checkWarningOf(group)}`);
  const warnings = [...health.warnings, ...checkWarnings];
  const { level, headline, word } = judge({ ...health, warnings });
  setAttribute(verdict, "data-level", level);
  setMark(verdictMark, level);
  setText(byId("verdict-headline"), headline);
  setText(byId("verdict-summary"), summary(overview, groups));
  showConcerns(numbered([
    ...health.reasons.map((text) => ({ level: "bad", text })),
    ...warnings.map((text) => ({ level: "warning", text: reworded(text, groups) })),
  ]));
  setTitle(word, overview);
}

/** A warning about the status of a failing group, with the word that the list of groups shows. */
function reworded(warning, groups) {
  const start = ({ label, status }) => `group ${label} is ${status}: `;
  const group = groups.find((group) => group.failing && warning.startsWith(start(group)));
  return group ? `group ${group.label} is Failing: ${warning.slice(start(group).length)}` : warning;
}

function showConcerns(concerns) {
  // Warnings about groups can be many, and the list of groups repeats them.
  const isOfGroups = ({ level, text }) => level === "warning" && /^(group|\d+ more groups) /.test(text);
  const areFew = concerns.length <= SHOWN_CONCERNS;
  const shown = concerns.filter((concern) => areFew || !isOfGroups(concern)).slice(0, SHOWN_CONCERNS);
  const folded = concerns.filter((concern) => !shown.includes(concern));
  syncChildren(byId("verdict-concerns"), shown, ({ key }) => key, concernView);
  syncChildren(byId("verdict-folded"), folded, ({ key }) => key, concernView);
  setText(byId("verdict-more"), shown.length > 0 ? `${count(folded.length)} more` : "Warnings about groups");
  show(byId("verdict-more").parentElement, folded.length > 0);
}

function judge({ status, reasons, warnings }) {
  if (status !== "ok") {
    const headline = reasons.length > 1
      ? `This node is unhealthy (${count(reasons.length)} reasons)`
      : "This node is unhealthy";
    return { level: "bad", headline, word: "UNHEALTHY" };
  }
  if (warnings.length > 0) {
    const headline = `This node is healthy, with ${counted(warnings.length, "warning")}`;
    return { level: "warning", headline, word: counted(warnings.length, "warning") };
  }
  return { level: "good", headline: "All is well", word: "ok" };
}

function summary({ totals, witness }, groups) {
  if (witness) {
    return "This node is a witness: it votes, and serves no clients";
  }
  const up = `${count(countIn("Up", groups))} of ${counted(groups.length, "group")} up`;
  return `${up}, ${counted(totals.connections, "connection")}`;
}

/** Adds a unique key to each concern. The same text may appear twice. */
function numbered(concerns) {
  const seen = new Map();
  return concerns.map((concern) => {
    const name = `${concern.level} ${concern.text}`;
    const times = seen.get(name) ?? 0;
    seen.set(name, times + 1);
    return { ...concern, key: `${times} ${name}` };
  });
}

function concernView({ level, text }) {
  const sign = mark();
  setMark(sign, level);
  const kind = el("span", { class: "hidden" }, level === "bad" ? "Reason: " : "Warning: ");
  return { element: el("li", {}, sign, el("span", {}, kind, text)), update() {} };
}

function setTitle(word, { node, host }) {
  const title = ["tcpffee", host ?? node].filter(Boolean).join(" ");
  document.title = `${word} · ${title}`;
}

/** Shows that the page is up to date. */
export function showLive(time) {
  setAttribute(document.body, "data-link", "live");
  setText(byId("link-state"), "Live");
  setText(byId("link-time"), clock(time));
}

/** Shows that the proxy does not answer, so that everything on the page is old. */
export function showLost(since, problem) {
  setAttribute(document.body, "data-link", "lost");
  setText(byId("link-state"), "Lost:");
  setText(byId("link-time"), `the values are old, from ${clock(since)}`);
  setAttribute(verdict, "data-level", "unknown");
  setMark(verdictMark, "unknown");
  setText(byId("verdict-headline"), `No answer from the proxy since ${clock(since)}, trying again`);
  setText(byId("verdict-summary"), `The values below are from that time. Error: ${problem}`);
  showConcerns([]);
  document.title = "LOST · tcpffee";
}
