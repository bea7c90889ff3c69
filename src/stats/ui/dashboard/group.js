// One group as a card or a row: status, reason, clients, targets and health checks.

import { el, syncChildren, mark, setSentence, setText, setAttribute, setMark, show } from "./dom.js";
import { bytes, change, clientCounts, clock, count, counted, drainingSentence, duration, onThisNode, rate } from "./format.js";
import { Chart } from "./chart.js";
import { checkView, withTitles } from "./checks.js";
import { Rate, Series } from "./series.js";
import { targetLines, targetView } from "./targets.js";

const MINUTE_MS = 60 * 1000;
const LEVELS = { Failing: "bad", Disabled: "bad", Draining: "warning", Up: "good" };

/** The results of `stateOf`, the worst first. */
export const STATES = Object.keys(LEVELS);

/** The status alone does not tell a crashed server from one that an operator has taken out. */
export const stateOf = ({ failing, status }) => (failing ? "Failing" : status);

/** The error of a failing check that leaves the group Up, as with `fall_action = "Up"`; otherwise "". */
export function checkWarningOf(group) {
  const targets = stateOf(group) === "Up" ? group.healthchecks.flatMap((check) => check.targets) : [];
  const failing = targets.find(({ state }) => state === "failing");
  return failing ? `the check of ${failing.target} is failing: ${failing.last_error ?? "no reason known"}` : "";
}

/** Whether the group is Up, and fails no check. */
export const isWell = (group) => stateOf(group) === "Up" && checkWarningOf(group) === "";

const levelOf = (group) => (checkWarningOf(group) === "" ? LEVELS[stateOf(group)] : "warning");

/** Counts groups by `stateOf`. The API's own counts overlap, because a failing group can have the status Up. */
export const countIn = (state, groups) => groups.filter((group) => stateOf(group) === state).length;

/** "mail/birch", or "Group 1 (birch)" if the file gives the group a number. */
export const titleOf = ({ id, label }) => (label.split(" ")[0] === `${id}` ? `Group ${label}` : label);

/** One line, which opens to show the card. */
export function rowView({ group: { id } }) {
  const sign = mark();
  const title = el("b");
  const status = el("span", { class: "status" });
  const reason = el("span");
  const clients = el("span", { class: "note" });
  const card = el("div", { class: "groups" });
  const element = el("details", { "data-row": id }, el("summary", { class: "row" }, sign, title, status, reason, clients), card);
  const showCard = (entry) => syncChildren(card, element.open ? [entry] : [], () => "", cardView);
  return {
    element,
    update(entry) {
      const { group } = entry;
      setAttribute(element, "data-level", levelOf(group));
      setMark(sign, levelOf(group));
      setText(title, titleOf(group));
      setText(status, stateOf(group));
      setText(reason, [reasonOf(group), roleOf(group)].filter(Boolean).join(" · "));
      setText(clients, clientCounts(group, entry.inCluster));
      showCard(entry);
      element.ontoggle = () => {
        showCard(entry);
        // The card may have opened below the edge of the list's scroll box.
        if (element.open) {
          element.scrollIntoView({ block: "nearest" });
        }
      };
    },
  };
}

/** All details of a group. */
export function cardView({ group }) {
  const part = parts(group);
  const series = { connections: new Series(), sticks: new Series(), in: new Rate(), out: new Rate() };
  return {
    element: part.card,
    update({ now, group, since, inCluster }) {
      // The filter shows the same values again, which would leave a gap in the rates.
      if (series.sticks.points.at(-1)?.time === now) {
        return;
      }
      series.connections.add(now, group.connections);
      series.sticks.add(now, group.sticks);
      series.in.count(now, group.bytes_in);
      series.out.count(now, group.bytes_out);
      showState(part, group, since, inCluster);
      showFigures(part, series, group);
      part.chart.draw(now, [series.connections], (most) => counted(most, "connection"));
      syncChildren(part.targets, targetLines(group.targets, group.targets_left_out), (line) => line.key, targetView);
      syncChildren(part.checks, withTitles(group.healthchecks), (check) => check.id, checkView);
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

/** Why the group is not well, or "" if it is. */
export function reasonOf(group) {
  if (group.reason !== "") {
    return [group.reason, group.failing && group.latest_check_error].filter(Boolean).join("; ");
  }
  return group.failing ? "its server has failed clients in the last minute" : checkWarningOf(group);
}

function showState(part, group, since, inCluster) {
  const level = levelOf(group);
  setAttribute(part.card, "data-status", group.status);
  setAttribute(part.card, "data-level", level);
  setMark(part.sign, level);
  setText(part.heading, titleOf(group));
  setText(part.status, stateOf(group));
  const began = since === null ? "" : `since ${clock(since)}`;
  const why = [reasonOf(group), began, roleOf(group)].filter(Boolean);
  setText(part.reason, why.join(" · "));
  show(part.reason, why.length > 0);
  const progress = progressOf(group, inCluster);
  setSentence(part.progress, progress);
  show(part.progress, progress !== "");
}

/** "backup, weight 2", or "" for a main group with the usual weight. */
export function roleOf({ backup, weight }) {
  const words = [backup ? "backup" : "", weight === 1 ? "" : `weight ${weight}`];
  return words.filter(Boolean).join(", ");
}

/** What happens to the clients of a group that is failing or not Up. */
function progressOf(group, inCluster) {
  const { status, failing, draining, drained, sticks, connections } = group;
  if (drained && (!failing || group.out_on_purpose)) {
    return drainedSentence(group, inCluster);
  }
  if (failing) {
    return { Up: "Its clients stay", Draining: "It gets no new clients", Disabled: "It gets no clients" }[status];
  }
  if (draining !== null) {
    const age = draining.may_be_older ? "" : ` for ${duration(draining.for_seconds)}`;
    return `Draining${age}: ${drainingSentence(draining, inCluster)}`;
  }
  if (status !== "Disabled") {
    return "";
  }
  const open = `${counted(connections, "connection")} still open${onThisNode(inCluster)}`;
  return `${open}; ${counted(sticks, "stick")} will get another group at the next connection`;
}

/** Other groups and other nodes may still use the server of a group that has no clients here. */
function drainedSentence({ id, label, server_unused: isUnused, server_used_by: other }, inCluster) {
  if (isUnused) {
    return "Drained: no client is left, the server may be switched off";
  }
  const rest = other === null ? "the server may still have others" : `group ${other} uses the server`;
  // A label such as "1 (birch)" is not one word for a shell.
  const word = /^\w[\w./:-]*$/.test(label) ? label : id;
  const advice = inCluster ? `. To ask all nodes, run \`tcpffee drain ${word} --wait\`` : "";
  return `This group has no client left on this node, but ${rest}${advice}`;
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
  // Failed connects are counted on the lines of the targets.
  const failed = ["target_reset", "target_lost"]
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
