// The dashboard: reads the proxy's API every second and shows the values.

import { RequestError, get, getHealth, getPages } from "./api.js";
import { showCluster } from "./cluster.js";
import { showEvents } from "./events.js";
import { showFailures } from "./failures.js";
import { showGroups, startGroups } from "./groups.js";
import { showProcess } from "./process.js";
import { searchFor, setGroupNames, startSearch } from "./search.js";
import { showServices } from "./services.js";
import { statusTimes } from "./status_times.js";
import { addGapToTotals, showTotals } from "./totals.js";
import { showHealth, showLive, showLost } from "./health.js";

const PERIOD_MS = 1000;
const HIDDEN_PERIOD_MS = 5000;
/** Events and the cluster are read only in every third round. */
const SLOW_ROUNDS = 3;
/** Groups that fill N pages are read in every Nth round, up to this N. */
const MAX_GROUP_ROUNDS = 10;
const SHOWN_FAILURES = 5;

let round = 0;
let groupRounds = 1;
let groups = [];
let lastAnswer = new Date();
let wake = null;
let events = { events: [], dropped: 0 };

/** One round. Everything is read before anything is shown, so that the values fit together. */
async function refresh() {
  const overview = await get("api/v1/");
  const now = Date.now();
  const health = await getHealth();
  const services = await get("api/v1/services");
  const pages = round % groupRounds === 0 ? await getPages("api/v1/groups") : null;
  const failures = await get(`api/v1/failures?limit=${SHOWN_FAILURES}`);
  let cluster = null;
  if (round % SLOW_ROUNDS === 0) {
    cluster = { raft: await get("api/v1/raft"), ...await get("api/v1/peers") };
    events = await get("api/v1/events");
  }
  const inCluster = overview.node !== null;
  document.body.toggleAttribute("data-witness", overview.witness);
  showTotals(now, overview);
  showProcess(now, overview, services);
  if (pages !== null) {
    groups = pages.flat();
    groupRounds = Math.min(pages.length, MAX_GROUP_ROUNDS);
    setGroupNames(groups);
    showGroups(now, groups, statusTimes(events.events, groups), inCluster);
  }
  showServices(services, groups, inCluster);
  showFailures(failures, searchFor);
  showEvents(events);
  if (cluster !== null) {
    showCluster(cluster.raft, overview.node, cluster.peers);
  }
  showHealth(health, overview, groups);
  lastAnswer = new Date(now);
  showLive(lastAnswer);
  round += 1;
}

/** Runs one round after the other until the page is closed. */
async function run() {
  for (;;) {
    const begun = Date.now();
    try {
      await refresh();
    } catch (error) {
      // The proxy may have restarted: read everything in the next round.
      round = 0;
      addGapToTotals(Date.now());
      showLost(lastAnswer, error.message);
      if (!(error instanceof RequestError)) {
        console.error(error); // a bug in this page
      }
    }
    const period = document.hidden ? HIDDEN_PERIOD_MS : PERIOD_MS;
    await sleep(Math.max(begun + period - Date.now(), PERIOD_MS / 4));
  }
}

/** Waits for this time, or until the page is visible again. */
function sleep(ms) {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, ms);
    wake = () => {
      clearTimeout(timer);
      resolve();
    };
  });
}

document.addEventListener("visibilitychange", () => {
  if (!document.hidden) {
    wake?.();
  }
});

startGroups();
startSearch();
void run();
