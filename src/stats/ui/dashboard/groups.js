// The groups, those that are not Up first: status, reason, clients, targets and health checks.

import { byId, el, syncChildren, mark, setText, setAttribute, setMark, show } from "./dom.js";
import { bytes, change, clock, count, counted, drainingSentence, duration, fullName, rate } from "./format.js";
import { Chart } from "./chart.js";
import { checkView } from "./checks.js";
import { Rate, Series } from "./series.js";
import { targetLines, targetView } from "./targets.js";

const MINUTE_MS = 60 * 1000;
const LEVELS = { Up: "good", Draining: "warning", Disabled: "bad" };
const SEVERITY = { Disabled: 0, Draining: 1, Up: 2 };

/** Shows the groups as read at `now`. `since` has the time when each status began, by group id. */
export function showGroups(now, groups, total, since) {
  const byName = (a, b) => (fullName(a) ?? "").localeCompare(fullName(b) ?? "", "en", { numeric: true });
  const sorted = [...groups].sort((a, b) => SEVERITY[a.status] - SEVERITY[b.status] || byName(a, b) || a.id - b.id);
  const shown = sorted.map((group) => ({ now, group, since: since.get(group.id) ?? null }));
  syncChildren(byId("groups"), shown, ({ group }) => group.id, groupView);
  setText(byId("groups-summary"), summary(groups));
  const left = total - groups.length;
  show(byId("groups-left"), left > 0);
  setText(byId("groups-left"), `${counted(left, "group")} more: see api/v1/groups`);
}

/** "1 disabled, 1 draining, 3 up" */
function summary(groups) {
  const words = Object.keys(SEVERITY).map((status) => {
    const amount = groups.filter((group) => group.status === status).length;
    return amount > 0 ? `${count(amount)} ${status.toLowerCase()}` : null;
  });
  return words.filter(Boolean).join(", ");
}

function groupView({ group }) {
  const part = parts(group);
  const series = { connections: new Series(), sticks: new Series(), in: new Rate(), out: new Rate() };
  return {
    element: part.card,
    update({ now, group, since }) {
      series.connections.add(now, group.connections);
      series.sticks.add(now, group.sticks);
      series.in.count(now, group.bytes_in);
      series.out.count(now, group.bytes_out);
      showState(part, group, since);
      showFigures(part, series, group);
      part.chart.draw(now, [series.connections], (most) => counted(most, "connection"));
      syncChildren(part.targets, targetLines(group.targets, group.targets_left_out), (line) => line.key, targetView);
      syncChildren(part.checks, group.healthchecks, (check) => check.id, checkView);
    },
  };
}

/** The elements of a card that change, by name. */
function parts(group) {
  const heading = el("h3", { id: `group-${group.id}` });
  const sign = mark();
  const status = el("span", { class: "status" });
  const reason = el("p", { class: "reason" });
  const progress = el("p", { class: "progress" });
  const figures = ["sticks", "connections", "in", "out"].map(() => el("dd"));
  const trends = figures.map(() => el("dd", { class: "trend" }));
  const titles = ["Sticks", "Connections", "In", "Out"];
  const list = el("dl", { class: "figures" });
  titles.forEach((title, at) => list.append(el("div", {}, el("dt", {}, title), figures[at], trends[at])));
  const chart = new Chart("Connections");
  const targets = el("ul", { class: "targets" });
  const checks = el("div", { class: "checks" });
  const ended = el("p", { class: "ended" });
  const badge = el("span", { class: "badge" }, sign, status);
  const head = el("header", {}, heading, badge);
  const card = el("article", { class: "group", "aria-labelledby": heading.id, "data-group": group.id });
  card.append(head, reason, progress, list, chart.element, targets, checks, ended);
  return { card, heading, sign, status, reason, progress, figures, trends, chart, targets, checks, ended };
}

function titleOf({ id, name }) {
  return name === null ? `Group ${id}` : `${name} (group ${id})`;
}

function showState(part, group, since) {
  const level = LEVELS[group.status] ?? "unknown";
  setAttribute(part.card, "data-status", group.status);
  setAttribute(part.card, "data-level", level);
  setMark(part.sign, level);
  setText(part.heading, fullName(group) ?? titleOf(group));
  setText(part.status, group.status);
  const began = since === null ? "" : `since ${clock(since)}`;
  const why = [group.reason, began, roleOf(group)].filter(Boolean);
  setText(part.reason, why.join(" · "));
  show(part.reason, why.length > 0);
  const progress = progressOf(group);
  setText(part.progress, progress);
  show(part.progress, progress !== "");
}

function roleOf({ backup, weight }) {
  const words = [backup ? "backup" : "", weight === 1 ? "" : `weight ${weight}`];
  return words.filter(Boolean).join(", ");
}

/** What is left of a group that is not Up. */
function progressOf({ status, draining, drained, sticks, connections }) {
  if (drained) {
    return status === "Draining"
      ? "Drained: no client is left, the server may be switched off"
      : "No client is left";
  }
  if (draining !== null) {
    return `Draining for ${duration(draining.for_seconds)}: ${drainingSentence(draining)}`;
  }
  if (status !== "Disabled") {
    return "";
  }
  const open = `${counted(connections, "connection")} still open`;
  return `${open}; ${counted(sticks, "stick")} will get another group at the next connection`;
}

function showFigures({ figures, trends, ended }, series, group) {
  setText(figures[0], count(group.sticks));
  setText(figures[1], count(group.connections));
  setText(figures[2], rate(series.in.now, bytes));
  setText(figures[3], rate(series.out.now, bytes));
  setText(trends[0], trend(series.sticks));
  setText(trends[1], [limitOf(group), trend(series.connections)].filter(Boolean).join(", "));
  setText(trends[2], `${bytes(group.bytes_in)} total`);
  setText(trends[3], `${bytes(group.bytes_out)} total`);
  const failed = ["connect_failed", "connect_timeout", "target_reset", "target_lost"]
    .filter((reason) => group.ended[reason] > 0)
    .map((reason) => `${reason.replaceAll("_", " ")} ${count(group.ended[reason])}`);
  setText(ended, failed.length > 0 ? `Since the start: ${failed.join(", ")}` : "");
  show(ended, failed.length > 0);
}

/** The limit of connections, if there is one, and how many wait. */
function limitOf({ max_connections: most, queued }) {
  if (most === null) {
    return "";
  }
  return queued === 0 ? `of ${count(most)}` : `of ${count(most)}, ${count(queued)} waiting`;
}

function trend(series) {
  const grown = series.changeIn(MINUTE_MS);
  return grown === null ? "\u00a0" : `${change(grown)}/min`;
}
