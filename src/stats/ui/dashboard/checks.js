// Health checks: the state of each target, its last results as bars, and the last error.

import { el, syncChildren, mark, setText, setAttribute, setMark, show, svg } from "./dom.js";
import { count, counted, duration } from "./format.js";

const BARS = 30;
const PITCH = 5;
const HEIGHT = 18;

/** The settings that tell checks of the same kind apart, each as a text. */
const DETAILS = [
  ({ steps }) => steps.join(", "),
  ({ tls }) => (tls?.name ? `for ${tls.name}` : ""),
  ({ timeout_seconds: timeout }) => `timeout ${duration(timeout)}`,
  ({ fall }) => `fall ${fall}`,
  ({ rise }) => `rise ${rise === 0 ? "manual" : rise}`,
  ({ fall_action: action }) => `fall_action ${action}`,
];

/** Gives each check of one group a `title` that no other check of the group has. */
export function withTitles(checks) {
  const nameOf = ({ title, port, interval_seconds: interval }) => `${title}${port === null ? "" : ` on port ${port}`} every ${duration(interval)}`;
  return checks.map((check) => {
    const alike = checks.filter((other) => other !== check && nameOf(other) === nameOf(check));
    const differs = (other, detail) => detail(other) !== detail(check);
    const details = DETAILS.filter((detail) => alike.some((other) => differs(other, detail))).map((detail) => detail(check));
    // The API does not show all settings.
    const hasTwin = alike.some((other) => !DETAILS.some((detail) => differs(other, detail)));
    const rest = [...details, hasTwin ? `id ${check.id}` : ""].filter(Boolean).join(", ");
    return { ...check, title: rest === "" ? nameOf(check) : `${nameOf(check)} (${rest})` };
  });
}

/** A check with its targets. */
export function checkView() {
  const what = el("h4");
  const targets = el("ul");
  const rest = el("p", { class: "note" });
  return {
    element: el("section", { class: "check" }, what, targets, rest),
    update(check) {
      setText(what, heading(check));
      setText(rest, `and ${counted(check.targets_left_out, "more target")}`);
      show(rest, check.targets_left_out > 0);
      syncChildren(targets, check.targets, (target) => target.target, targetView);
    },
  };
}

function heading({ title, fall_action: action, observation, verdict }) {
  const differs = observation === verdict ? "" : `, ${observation} on this node, ${verdict} in the cluster`;
  const effect = { Up: ", only watches", Draining: ", keeps new clients away", Disabled: ", keeps all clients away" }[action];
  const consequence = verdict === "failing" ? effect : "";
  return `${title}${consequence}${differs}`;
}

function targetView() {
  const sign = mark();
  const name = el("span", { class: "place" });
  const state = el("span", { class: "state" });
  const bars = historyBars();
  const error = el("p", { class: "trouble" });
  return {
    element: el("li", {}, sign, name, bars.element, state, error),
    update(target) {
      setMark(sign, level(target));
      setText(name, target.target);
      setText(state, stateOf(target));
      bars.draw(target.history);
      const trouble = troubleOf(target);
      setText(error, trouble);
      error.hidden = trouble === "";
    },
  };
}

function level({ state, last_result: result }) {
  if (result === null) {
    return "unknown";
  }
  if (state === "failing") {
    return "bad";
  }
  return result === "passed" ? "good" : "warning";
}

function stateOf({ state, ignored, last_result: result, duration_seconds: took }) {
  if (ignored && result === "failed") {
    return "ignored";
  }
  if (result === null) {
    return `${state}, not checked yet`;
  }
  const time = took === null ? "" : `, ${duration(took)}`;
  return `${state}${time}`;
}

/** The last error, if the target is failing or has failed since its last success. */
function troubleOf({ state, streak, ignored, last_result: result, last_error: error, checked_seconds_ago: ago }) {
  const when = ago === null ? "" : `, checked ${duration(Math.round(ago))} ago`;
  if (result === "not_run") {
    return `This host could not make the check${when}`;
  }
  if (ignored && result === "failed") {
    return `Counts once half of the servers have opened this port: ${error}${when}`;
  }
  if (state === "failing") {
    const back = streak > 0 ? `, passed ${count(streak)} in a row since` : "";
    return `${error ?? "failed"}${back}${when}`;
  }
  return streak > 0 ? `failed ${count(streak)} in a row: ${error ?? "no reason known"}${when}` : "";
}

/** The last results, newest on the right: low for passed, high for failed, hollow for not made. */
function historyBars() {
  const bars = Array.from({ length: BARS }, (_, at) => svg("rect", { x: at * PITCH, width: PITCH - 1.5, rx: 1 }));
  const element = svg("svg", {
    class: "history",
    viewBox: `0 0 ${BARS * PITCH - 1} ${HEIGHT}`,
    role: "img",
  }, ...bars);
  const draw = (history) => {
    const shown = history.slice(-BARS);
    const empty = BARS - shown.length;
    bars.forEach((bar, at) => drawBar(bar, shown[at - empty]));
    setAttribute(element, "aria-label", summary(shown));
  };
  return { element, draw };
}

function drawBar(bar, past) {
  const height = { passed: 7, failed: HEIGHT - 1, not_run: 11 }[past?.result] ?? 2;
  setAttribute(bar, "data-result", past?.result ?? "none");
  setAttribute(bar, "height", height);
  setAttribute(bar, "y", HEIGHT - height - 0.5);
}

function summary(history) {
  if (history.length === 0) {
    return "No results yet";
  }
  const amount = (result) => history.filter((past) => past.result === result).length;
  const words = [`${amount("passed")} passed`, `${amount("failed")} failed`];
  if (amount("not_run") > 0) {
    words.push(`${amount("not_run")} not made`);
  }
  return `Last ${history.length} results: ${words.join(", ")}`;
}
