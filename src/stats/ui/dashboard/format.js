// Formats numbers, times and lists.

const grouped = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });

/** A count in full: 12,345. */
export const count = (value) => grouped.format(value);

/** A count with its noun: "1 stick", "3 sticks". */
export function counted(value, noun, plural = `${noun}s`) {
  return `${count(value)} ${value === 1 ? noun : plural}`;
}

/** Three digits and a unit: 1.23 k, 45.6 M. */
export function short(value) {
  return scaled(value, 1000, ["", " k", " M", " G", " T"]);
}

/** Bytes in binary units. */
export function bytes(value) {
  return scaled(value, 1024, [" B", " KiB", " MiB", " GiB", " TiB", " PiB"]);
}

function scaled(value, step, units) {
  let unit = 0;
  let rest = value;
  while (Math.abs(rest) >= step && unit < units.length - 1) {
    rest /= step;
    unit += 1;
  }
  return digits(rest, unit > 0 || !Number.isInteger(value)) + units[unit];
}

/** Three significant digits; a zero is a plain zero. */
function digits(value, hasFraction) {
  const size = Math.abs(value);
  if (!hasFraction || size === 0 || size >= 100) {
    return value.toFixed(0);
  }
  return value.toFixed(size >= 10 ? 1 : 2);
}

/** A rate, or "–" while it is unknown. */
export function rate(value, write = short) {
  return value === null ? "–" : `${write(value)}/s`;
}

/** Seconds in the two largest units: "350 ms", "42 s", "3 min 5 s", "2 h 4 min", "5 d 3 h". */
export function duration(seconds) {
  if (seconds < 1 && seconds > 0) {
    return seconds < 0.001 ? "under 1 ms" : `${Math.round(seconds * 1000)} ms`;
  }
  const whole = Math.round(seconds);
  const parts = [
    [Math.floor(whole / 86400), "d"],
    [Math.floor(whole / 3600) % 24, "h"],
    [Math.floor(whole / 60) % 60, "min"],
    [whole % 60, "s"],
  ];
  const first = parts.findIndex(([amount]) => amount > 0);
  if (first < 0) {
    return "0 s";
  }
  const shown = parts.slice(first, first + 2).filter(([amount]) => amount > 0);
  return shown.map(([amount, unit]) => `${amount} ${unit}`).join(" ");
}

/** The local time, with the date unless it is today. */
export function clock(date) {
  const two = (number) => String(number).padStart(2, "0");
  const time = [date.getHours(), date.getMinutes(), date.getSeconds()].map(two).join(":");
  if (date.toDateString() === new Date().toDateString()) {
    return time;
  }
  return `${date.getFullYear()}-${two(date.getMonth() + 1)}-${two(date.getDate())} ${time}`;
}

/** A change with its sign. */
export function change(value) {
  if (value === 0) {
    return "±0";
  }
  return (value > 0 ? "+" : "\u2212") + short(Math.abs(value));
}

/** Follows a number of connections, because a cluster node counts only its own. */
export const onThisNode = (inCluster) => (inCluster ? " on this node" : "");

/** The clients of a group or a service: "3 sticks, 1 connection". */
export function clientCounts({ sticks, connections }, inCluster) {
  return `${counted(sticks, "stick")}, ${counted(connections, "connection")}${onThisNode(inCluster)}`;
}

/** What is left of a draining group. A cluster node learns of other nodes' connections with a delay. */
export function drainingSentence(draining, inCluster) {
  const [sticks, connections] = [counted(draining.sticks, "stick"), counted(draining.connections, "connection")];
  const left = inCluster ? `${sticks} left, ${connections} on this node` : `${sticks}, ${connections} left`;
  const limit = draining.drained_in_at_most_seconds;
  if (draining.sticks === 0 && draining.connections === 0) {
    return `nothing left${onThisNode(inCluster)}`;
  }
  if (draining.held_elsewhere) {
    return `${left}, and some on other nodes`;
  }
  if (limit === null) {
    return `${left}, no time limit while connections stay open`;
  }
  const proviso = inCluster ? " or is connected to another node" : "";
  return `${left}, empty in ${duration(Math.ceil(limit))} if no client returns${proviso}`;
}

/** `[21, 22, 23, 80]` as "21–23, 80". */
export function portRanges(ports) {
  const sorted = [...ports].sort((a, b) => a - b);
  const ranges = [];
  for (const port of sorted) {
    const last = ranges.at(-1);
    if (last && port === last[1] + 1) {
      last[1] = port;
    } else {
      ranges.push([port, port]);
    }
  }
  return ranges.map(([from, to]) => (from === to ? `${from}` : `${from}–${to}`)).join(", ");
}

/** The top level of the file is a service without a name. */
export const serviceTitle = (name) => name ?? "top level";

/** A node's host, then its MAC address. An id that begins with 03 is only derived from the host. */
export function nodeTitle({ node, host }) {
  if (host === null) {
    return node;
  }
  return node.startsWith("03:") ? host : `${host} (${node})`;
}
