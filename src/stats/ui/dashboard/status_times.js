// Since when each group has its status: from the events, or from changes that this page has seen.

/** By group id: `{status, time}`. The time is null until the page has seen a change. */
const seen = new Map();

/** When the status of each group began, by id. Groups for which this is unknown are left out. */
export function statusTimes(events, groups) {
  const times = new Map();
  for (const { id, label, status, draining, failing } of groups) {
    const seenAt = seenChange(id, status);
    // A group that is drained on purpose shows the API's time with its progress.
    const needsTime = status !== "Up" && (draining === null || failing);
    const time = needsTime && (newestEvent(events, label) ?? seenAt);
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

function seenChange(id, status) {
  const before = seen.get(id);
  if (before?.status !== status) {
    seen.set(id, { status, time: before ? new Date() : null });
  }
  return seen.get(id).time;
}
