// Since when each group has its status: from the events, or from changes that this page has seen.

import { stateOf } from "./group.js";

/** By group id: `{state, time}`. The time is null if it is unknown. */
const seen = new Map();

/** When the status of each group began, by id. Groups for which this is unknown are left out. */
export function statusTimes(events, groups) {
  const times = new Map();
  for (const group of groups) {
    const { id, label, status, draining, failing } = group;
    // The status and events of a group that is out on purpose do not tell when its server has failed.
    const hasFailedWhileOut = failing && group.out_on_purpose;
    const seenAt = seenChange(group);
    // A group that is drained on purpose shows the API's time with its progress.
    const needsTime = status !== "Up" && (draining === null || failing);
    const time = hasFailedWhileOut ? seenAt : needsTime && (newestEvent(events, label) ?? seenAt);
    if (time) {
      times.set(id, time);
    }
  }
  return times;
}

/** The time of the group's newest event, such as "group 1 (birch): Up → Draining, …". */
function newestEvent(events, label) {
  const event = events.find(({ kind, text }) => kind === "status" && text.startsWith(`group ${label}: `));
  return event && new Date(event.time);
}

function seenChange(group) {
  const before = seen.get(group.id);
  const state = stateOf(group);
  if (before?.state !== state) {
    const checkedAt = group.failing ? firstFailedCheck(group) : null;
    seen.set(group.id, { state, time: checkedAt ?? (before ? new Date() : null) });
  }
  return seen.get(group.id).time;
}

/** When a failing check began to fail, or null if its history does not reach back that far. */
function firstFailedCheck({ healthchecks }) {
  const targets = healthchecks.flatMap((check) => check.targets);
  const history = targets.find(({ state }) => state === "failing")?.history ?? [];
  const passed = history.findLastIndex(({ result }) => result === "passed");
  const first = passed < 0 ? undefined : history[passed + 1];
  return first ? new Date(Date.now() - first.seconds_ago * 1000) : null;
}
