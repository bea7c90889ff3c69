// The process, and why connections ended.

import { byId, el, syncChildren, setText, setAttribute } from "./dom.js";
import { bytes, clock, count, counted, duration, nodeTitle, serviceTitle } from "./format.js";
import { Growth, Rate } from "./series.js";

/** Normal reasons. The others are highlighted. */
const ORDERLY = new Set(["client_finished", "target_finished"]);

const ended = new Growth();
const cpu = new Rate();

/** Shows an overview and the services, as read at `now`. */
export function showProcess(now, overview, services) {
  ended.count(now, overview.totals.ended);
  cpu.count(now, overview.process.cpu_seconds);
  showIdentity(overview);
  showEndings(overview.totals.ended);
  syncChildren(byId("process"), facts(overview, services), ({ title }) => title, factView);
}

function showIdentity({ version, node, host, witness, uptime_seconds: uptime, virtual_ips: virtualIps = {} }) {
  const role = node === null ? "standalone" : `${witness ? "witness" : "node"} ${nodeTitle({ node, host })}`;
  const addresses = Object.entries(virtualIps)
    .map(([ip, isHeld]) => `${isHeld ? "holds" : "does not hold"} the virtual IP ${ip}`);
  const words = [`version ${version}`, role, ...addresses, `up ${duration(uptime)}`];
  setText(byId("identity"), words.join(" · "));
}

function showEndings(counters) {
  const period = ended.coveredTime.replace(/^./, (letter) => letter.toUpperCase());
  setText(byId("endings-period"), period);
  const rows = Object.entries(counters)
    .filter(([, total]) => total > 0)
    .map(([reason, total]) => ({ reason, total, period, lately: ended.of(reason, total) }));
  rows.sort((a, b) => b.lately - a.lately || b.total - a.total);
  syncChildren(byId("endings"), rows, ({ reason }) => reason, endingView);
  byId("endings-none").hidden = rows.length > 0;
}

function endingView({ reason }) {
  const lately = el("td");
  const total = el("td", { "data-title": "Since the start" });
  const name = el("th", { scope: "row" }, reason.replaceAll("_", " "));
  const element = el("tr", {}, name, lately, total);
  return {
    element,
    update(row) {
      setAttribute(lately, "data-title", row.period);
      setText(lately, count(row.lately));
      setText(total, count(row.total));
      setAttribute(element, "data-orderly", ORDERLY.has(reason));
    },
  };
}

function facts({ started, generation, sticks, reloads, saves, process }, services) {
  return [
    { title: "Started", text: `${clock(new Date(started))}, process ${process.pid}` },
    { title: "Key", text: byService(services, ({ key }) => key) },
    { title: "Expiration", text: byService(services, expirationOf) },
    { title: "Stick table", text: stickCounts(sticks) },
    { title: "Configuration", text: reloadsOf(generation, reloads), isTrouble: reloads.last_problems.length > 0 },
    { title: "Saves", text: savesOf(saves), isTrouble: saves.last_error !== null },
    { title: "Memory", text: bytes(process.resident_bytes) },
    { title: "CPU", text: cpu.now === null ? "–" : `${(cpu.now * 100).toFixed(0)} % of a core` },
    { title: "Descriptors", text: `${count(process.open_descriptors)} of ${count(process.max_descriptors)}` },
    { title: "Threads", text: count(process.threads) },
    { title: "Log lines lost", text: count(process.log_lines_lost), isTrouble: process.log_lines_lost > 0 },
  ];
}

/** The text that all services have, or else each text with its services. */
function byService(services, textOf) {
  const texts = [...new Set(services.map(textOf))];
  const names = (text) => services.filter((service) => textOf(service) === text).map(({ name }) => serviceTitle(name));
  return texts.length > 1 ? texts.map((text) => `${names(text).join(", ")}: ${text}`).join("; ") : texts[0] ?? "–";
}

function expirationOf({ expiration_seconds: seconds }) {
  return seconds === null ? "none" : `${duration(seconds)} after the last activity`;
}

function stickCounts({ assignments, hits, reassignments, expiries, evictions, refusals }) {
  const words = [
    counted(assignments, "assignment"), counted(hits, "hit"), counted(reassignments, "reassignment"),
    counted(expiries, "expiry", "expiries"), counted(evictions, "eviction"), counted(refusals, "refusal"),
  ];
  return words.join(", ");
}

function reloadsOf(generation, { refused, last, last_problems: problems }) {
  const words = [`generation ${generation}`];
  if (last !== null) {
    words.push(`last reload ${clock(new Date(last))}`);
  }
  if (problems.length > 0) {
    words.push(`refused: ${problems.join("; ")}`);
  } else if (refused > 0) {
    words.push(`${count(refused)} refused before`);
  }
  return words.join(", ");
}

function savesOf({ succeeded, failed, last_error: error }) {
  const words = [`${count(succeeded)} written`];
  if (failed > 0) {
    words.push(`${count(failed)} failed`);
  }
  if (error !== null) {
    words.push(error);
  }
  return words.join(", ");
}

function factView({ title }) {
  const value = el("dd");
  const element = el("div", {}, el("dt", {}, title), value);
  return {
    element,
    update({ text, isTrouble }) {
      setText(value, text);
      setAttribute(element, "data-trouble", isTrouble ? "true" : null);
    },
  };
}
