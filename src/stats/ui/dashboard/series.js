// The values of the last minutes, and rates that are computed from them.

import { clock } from "./format.js";

/** How long values are kept. */
const WINDOW_MS = 5 * 60 * 1000;

/** Names the time that values from `start` on cover. The page has none from before it was opened. */
export function coveredTime(start, now) {
  return now - start < WINDOW_MS - GAP_MS ? `since ${clock(new Date(start))}` : "in the last 5 min";
}

/** Between two values with more time between them than this, a chart has a gap. */
export const GAP_MS = 12 * 1000;
/** Most points that are kept. */
const MAX_POINTS = 900;

/** Points of time and value, oldest first; a null value is a gap. */
export class Series {
  points = [];

  /** Adds a value and removes old ones. */
  add(time, value) {
    this.points.push({ time, value });
    const isOld = (point) => point.time < time - WINDOW_MS;
    while (this.points.length > MAX_POINTS || isOld(this.points[0])) {
      this.points.shift();
    }
  }

  /** The newest value, or null. */
  get now() {
    return this.points.at(-1)?.value ?? null;
  }

  /** The highest value. */
  get highest() {
    return this.points.reduce((most, { value }) => Math.max(most, value ?? 0), 0);
  }

  /** The change of the value in the last `ms`, or null if it is unknown. */
  changeIn(ms) {
    const newest = this.points.at(-1);
    if (!newest || newest.value === null) {
      return null;
    }
    const since = newest.time - ms;
    const before = this.points.find(({ time, value }) => time >= since && value !== null);
    return before && newest.time - before.time > ms / 2 ? newest.value - before.value : null;
  }
}

/**
 * The rate per second of a counter. After a restart of the proxy the counter begins at 0 again, and
 * the rate is unknown until the next value.
 */
export class Rate extends Series {
  #before = null;

  /** Adds a value of the counter. */
  count(time, value) {
    const before = this.#before;
    this.#before = { time, value };
    const isKnown = before && value >= before.value && time - before.time <= GAP_MS;
    this.add(time, isKnown && time > before.time
      ? ((value - before.value) * 1000) / (time - before.time)
      : null);
  }
}

/** How much several counters have grown in the last minutes. */
export class Growth {
  #snapshots = [];

  /** Adds the values of all counters, by name. */
  count(time, counters) {
    const last = this.#snapshots.at(-1);
    const hasFallen = (name) => (counters[name] ?? 0) < last.counters[name];
    const hasRestarted = last && Object.keys(last.counters).some(hasFallen);
    if (hasRestarted) {
      this.#snapshots = [];
    }
    // One in five seconds is enough, because only the oldest is used.
    if (!last || hasRestarted || time - last.time >= 5000) {
      this.#snapshots.push({ time, counters });
    }
    while (this.#snapshots.length > 1 && this.#snapshots[0].time < time - WINDOW_MS) {
      this.#snapshots.shift();
    }
  }

  /** Names the time that `of` covers. */
  get coveredTime() {
    return coveredTime(this.#snapshots[0].time, this.#snapshots.at(-1).time);
  }

  /** The growth of a counter that now has this value. */
  of(name, value) {
    return value - (this.#snapshots[0]?.counters[name] ?? 0);
  }
}
