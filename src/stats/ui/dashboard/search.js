// The search. It explains what happens to one client, or lists the refusals, sticks and connections of a network.

import { RequestError, get } from "./api.js";
import { byId, el, focusOn, mark, setMark, setSentence, setText, show } from "./dom.js";
import { failureList } from "./failures.js";
import { bytes, clock, count, counted, duration, serviceTitle } from "./format.js";

const PAGE = 50;
/** Most sticks that are shown. The API has all. */
const MAX_SHOWN = 500;
/** Most pages of one search step. A page may be empty although more follow. */
const PAGES_AT_ONCE = 20;
/** From here on, the id of a group follows from its name, and tells a reader nothing. */
const FIRST_DERIVED_ID = 2 ** 31;
const NETWORK = /^((\d+\.){3}\d+\/\d{1,2}|[\da-f]*:[\da-f:.]*\/\d{1,3})$/i;
const OUTCOMES = {
  served: ["good", "Served"],
  waits: ["warning", "Waits"],
  doubtful: ["warning", "May fail"],
  refused: ["bad", "Refused"],
};
const NEW_CLIENT = ["unknown", "Would be served"];
const MISTYPED_ADDRESS = ["warning", "Unknown key"];

let search = null;
let labels = new Map();

/** Sets the names of the groups for the results. */
export function setGroupNames(groups) {
  labels = new Map(groups.map(({ id, label }) => [id, label]));
}

/** Connects the form. */
export function startSearch() {
  byId("search").addEventListener("submit", (event) => {
    event.preventDefault();
    searchFor(byId("search-text").value.trim());
  });
  byId("search-more").addEventListener("click", () => void goOn());
}

/** Begins a new search. */
export function searchFor(text) {
  byId("search-text").value = text;
  byId("search").scrollIntoView({ block: "nearest" });
  byId("search-found").replaceChildren();
  show(byId("search-more"), false);
  search = { text, sticks: [], next: null, isBusy: false };
  void goOn();
}

async function goOn() {
  const mine = search;
  if (mine.isBusy) {
    return;
  }
  mine.isBusy = true;
  setText(byId("search-state"), "Searching…");
  try {
    const { state, parts } = await (mine.text === "" || NETWORK.test(mine.text) ? list(mine) : explain(mine));
    if (mine === search) {
      setText(byId("search-state"), `${state}, as of ${clock(new Date())}`);
      byId("search-found").replaceChildren(...parts);
    }
  } catch (error) {
    if (mine === search) {
      setText(byId("search-state"), `Search failed: ${error.message}`);
    }
    if (!(error instanceof RequestError)) {
      throw error; // a bug in this page
    }
  }
  mine.isBusy = false;
  if (mine === search) {
    offerMore(mine.next !== null && mine.sticks.length < MAX_SHOWN);
  }
}

/** Shows or hides the button for more sticks. When it is hidden, its focus goes to the results. */
function offerMore(hasMore) {
  if (!hasMore && document.activeElement === byId("search-more")) {
    focusOn(byId("search-found"));
  }
  show(byId("search-more"), hasMore);
}

async function explain({ text }) {
  const answer = await get(`api/v1/explain?client=${encodeURIComponent(text)}`);
  const ifNew = answer.resembles_address ? MISTYPED_ADDRESS : NEW_CLIENT;
  const services = answer.services.map((service) => explanation(service, ifNew));
  const ofRemoved = connectionTable(answer.connections_of_removed_services, false);
  return { state: `Client ${answer.client}`, parts: [...answer.notes.map(sentence), ofRemoved, ...services] };
}

/** `ifNew` is the level and the word for a client that is unknown, and would be served. */
function explanation({ service, ports, outcome, now, sticks, failures, history, advice, connections, connections_left_out: leftOut }, ifNew) {
  const isNew = [sticks, connections, failures, history].every((list) => list.length === 0);
  const [level, word] = isNew && outcome === "served" ? ifNew : OUTCOMES[outcome];
  const sign = mark();
  setMark(sign, level);
  const badge = el("span", { class: "badge" }, sign, word);
  const head = el("header", {}, badge, el("h3", {}, serviceTitle(service)), el("span", { class: "note" }, ports));
  const element = el("article", { class: "explanation", "data-level": level }, head, ...now.map(sentence));
  if (advice.length > 0) {
    element.append(el("h4", {}, "What to do"), ...advice.map(sentence));
  }
  if (history.length > 0) {
    const left = ({ time, key, group, cause }) => el("p", {}, `${clock(new Date(time))}: ${key} left ${group}: ${cause}`);
    element.append(el("h4", {}, "Earlier groups"), ...history.map(left));
  }
  if (failures.length > 0) {
    element.append(el("h4", {}, "Last failed connections"), failureList(failures));
  }
  element.append(connectionTable(connections, leftOut > 0));
  return element;
}

/** A sentence of the API, which has commands in backticks. */
function sentence(text) {
  const element = el("p");
  setSentence(element, text);
  return element;
}

/** Reads pages of sticks until one has entries, and the open connections. */
async function list(mine) {
  const { text, sticks } = mine;
  const query = `limit=${PAGE}${text === "" ? "" : `&ip=${encodeURIComponent(text)}`}`;
  for (let pages = 0; pages < PAGES_AT_ONCE; pages += 1) {
    const after = mine.next === null ? "" : `&after=${encodeURIComponent(mine.next)}`;
    const page = await get(`api/v1/stick_table?${query}${after}`);
    sticks.push(...page.entries);
    mine.next = page.next;
    if (mine !== search || page.next === null || page.entries.length > 0) {
      break;
    }
  }
  const connections = await get(`api/v1/connections?${query}`).then(
    ({ entries, next }) => connectionTable(entries, next !== null),
    (error) => el("p", { class: "note" }, `No list of connections: ${error.message}`),
  );
  const refusals = text === "" ? [] : await refusalsOf(text);
  const found = sticks.length === 0 ? "No stick" : counted(sticks.length, "stick");
  const where = text === "" ? "in the table" : `of ${text}`;
  const more = mine.next === null ? "" : sticks.length >= MAX_SHOWN ? "; more are in the API" : " so far";
  return { state: `${found} ${where}${more}`, parts: [...refusals, stickTable(sticks), connections] };
}

/** The explanations of the services whose `allow` or `deny` keeps some of a network out. */
async function refusalsOf(network) {
  return get(`api/v1/explain?client=${encodeURIComponent(network)}`).then(
    ({ is_network: isNetwork, services }) => (isNetwork ? services.map((service) => explanation(service, NEW_CLIENT)) : []),
    (error) => [el("p", { class: "note" }, `Not compared with allow and deny: ${error.message}`)],
  );
}

function stickTable(sticks) {
  return table("Sticks", sticks, {
    Key: ({ key }) => key,
    Group: groupOf,
    Expires: expiry,
    Connections: ({ connections, provisional }) => count(connections) + (provisional ? " (provisional)" : ""),
  });
}

function connectionTable(connections, hasMore) {
  const title = `${counted(connections.length, "open connection")} on this node${hasMore ? "; more are in the API" : ""}`;
  return table(title, connections, {
    Client: ({ client, key }) => (client.includes(key) ? client : `${client} (${key})`),
    Port: ({ port, protocol }) => `${port}/${protocol}`,
    Group: groupOf,
    Age: (it) => `${duration(Math.floor(it.age_seconds))}, idle ${duration(Math.floor(it.idle_seconds))}`,
    Bytes: (it) => `${bytes(it.bytes_in)} in, ${bytes(it.bytes_out)} out`,
  });
}

/** A table, or nothing if there is no item. `columns` has a function for each column's text, by title. */
function table(caption, items, columns) {
  if (items.length === 0) {
    return "";
  }
  const row = (cell) => el("tr", { role: "row" }, ...Object.keys(columns).map(cell));
  const head = el("thead", { role: "rowgroup" }, row((title) => el("th", { role: "columnheader" }, title)));
  const rows = items.map((item) => row((title) => el("td", { role: "cell", "data-title": title }, columns[title](item))));
  return el("table", { role: "table" }, el("caption", {}, caption), head, el("tbody", { role: "rowgroup" }, ...rows));
}

function groupOf({ group, group_name: name }) {
  if (group === null) {
    return "none yet";
  }
  return labels.get(group) ?? name ?? (group < FIRST_DERIVED_ID ? `${group}` : "unknown on this node");
}

function expiry({ expires_in_seconds: seconds }) {
  if (seconds === null) {
    return "held by a connection";
  }
  return seconds === 0 ? "expired" : `in ${duration(Math.ceil(seconds))}`;
}
