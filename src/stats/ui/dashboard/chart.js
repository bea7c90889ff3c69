// Small charts of the last minutes.

import { el, setText, setAttribute, svg } from "./dom.js";
import { GAP_MS, coveredTime } from "./series.js";

const WIDTH = 300;
const HEIGHT = 56;
const TOP = 3; // room for the line's width at its highest

/** A chart of one or two series with the same scale. */
export class Chart {
  #title;
  #areas;
  #lines;
  #drawing;
  #since = el("span");
  #most = el("span");

  /** `title` describes the chart for screen readers. */
  constructor(title, lines = 1) {
    this.#title = title;
    this.#drawing = svg("svg", {
      class: "chart",
      viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
      preserveAspectRatio: "none",
      role: "img",
    });
    const names = ["first", "second"].slice(0, lines);
    this.#areas = names.map((name) => svg("path", { class: `area ${name}` }));
    this.#lines = names.map((name) => svg("path", { class: `line ${name}` }));
    const base = svg("path", { class: "base", d: `M0 ${HEIGHT - 0.5}H${WIDTH}` });
    this.#drawing.append(base, ...this.#areas, ...this.#lines);
    const scale = el("p", { class: "scale", "aria-hidden": "true" }, this.#since, this.#most);
    this.element = el("div", {}, scale, this.#drawing);
  }

  /** Draws the series from the first value up to `now`. `write` formats a value. */
  draw(now, series, write) {
    const most = Math.max(...series.map((one) => one.highest));
    const start = series[0].points.find(({ value }) => value !== null)?.time ?? now;
    series.forEach((one, at) => {
      const runs = runsOf(one.points, start, now, most || 1);
      setAttribute(this.#lines[at], "d", runs.map(line).join(""));
      setAttribute(this.#areas[at], "d", runs.map(area).join(""));
    });
    const period = coveredTime(start, now);
    setText(this.#since, period);
    setText(this.#most, `max ${write(most)}`);
    setAttribute(this.#drawing, "aria-label", `${this.#title} ${period}, at most ${write(most)}`);
  }
}

/** The points in the chart's coordinates, split at gaps. */
function runsOf(points, start, now, highest) {
  const runs = [];
  let run = [];
  let before = null;
  for (const { time, value } of points) {
    if (value === null || (before !== null && time - before > GAP_MS)) {
      run = [];
    }
    if (value !== null) {
      if (run.length === 0) {
        runs.push(run);
      }
      const x = ((time - start) / (now - start || 1)) * WIDTH;
      const y = HEIGHT - 1 - (value / highest) * (HEIGHT - 1 - TOP);
      run.push([x.toFixed(1), y.toFixed(1)]);
    }
    before = time;
  }
  return runs;
}

function line(run) {
  const [first, ...rest] = run;
  return `M${first}` + (rest.length > 0 ? rest.map((point) => `L${point}`).join("") : "h0.5");
}

function area(run) {
  return `M${run[0][0]} ${HEIGHT - 1}` + run.map((point) => `L${point}`).join("") + `V${HEIGHT - 1}Z`;
}
