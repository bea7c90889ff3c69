// The targets of a group. All ports of one server and protocol share a line.

import { el, setText, setAttribute, show } from "./dom.js";
import { count, counted, portRanges } from "./format.js";
import { Growth } from "./series.js";

/** Most lines. The other targets are only counted. */
const MAX_LINES = 6;

/**
 * Lines of `{key, ports, place, failures, isAbsent}`, those with problems first. The API has left out
 * `leftOut` further targets.
 */
export function targetLines(targets, leftOut) {
  const places = new Map();
  for (const target of targets) {
    const { key, place } = placeOf(target);
    const prefix = target.protocol === "udp" ? "UDP " : "";
    const one = places.get(prefix + key) ?? { place, prefix, ports: [], failures: new Map(), isAbsent: target.address === null };
    one.ports.push(target.port);
    // Ports that lead to the same target share its count.
    one.failures.set(target.target, target.connect_failures);
    places.set(prefix + key, one);
  }
  const lines = [...places].map(([key, one]) => ({
    key,
    ports: one.prefix + portRanges(one.ports),
    place: one.place,
    failures: [...one.failures.values()].reduce((sum, amount) => sum + amount),
    isAbsent: one.isAbsent,
  }));
  lines.sort((a, b) => b.isAbsent - a.isAbsent || b.failures - a.failures);
  return cut(lines, leftOut);
}

/** The server, with the port only if it differs from the listened port. */
function placeOf({ port, target, address }) {
  const isSamePort = target.endsWith(`:${port}`);
  const shown = isSamePort ? target.slice(0, -`:${port}`.length) : target;
  const host = address?.replace(/:\d+$/, "") ?? null;
  const isName = address !== null && !target.startsWith(host);
  const place = isName ? `${shown} (${host})` : shown;
  return { key: `${place} ${isSamePort} ${address === null}`, place };
}

function cut(lines, leftOut) {
  const left = Math.max(lines.length - MAX_LINES, 0) + leftOut;
  if (left === 0) {
    return lines;
  }
  const rest = { key: "", ports: "", place: `and ${count(left)} more`, failures: 0, isAbsent: false };
  return [...lines.slice(0, MAX_LINES), rest];
}

/** A line with its problem, which is red while it lasts. */
export function targetView() {
  const ports = el("span", { class: "ports" });
  const place = el("span", { class: "place" });
  const trouble = el("span");
  const failed = new Growth();
  return {
    element: el("li", {}, ports, place, trouble),
    update({ ports: which, place: where, failures, isAbsent }) {
      failed.count(Date.now(), { failures });
      const lately = failed.of("failures", failures);
      setText(ports, which);
      setText(place, where);
      setText(trouble, troubleOf(failures, lately, failed.coveredTime, isAbsent));
      setAttribute(trouble, "class", isAbsent || lately > 0 ? "trouble" : "note");
      show(trouble, isAbsent || failures > 0);
    },
  };
}

function troubleOf(failures, lately, period, isAbsent) {
  if (isAbsent) {
    return "no address";
  }
  const all = `${counted(failures, "failed connect")} since the start`;
  return lately > 0 ? `${all}, ${count(lately)} ${period}` : all;
}
