// The search for a client's sticks and connections.

import { RequestError, request } from "./api.js";
import { byId, el, syncChildren, setText, show } from "./dom.js";
import { bytes, clock, count, counted, duration, fullName } from "./format.js";

const PAGE = 50;
/** Most sticks that are shown. The API has all. */
const MAX_SHOWN = 500;
/** Most pages of one search step. A page may be empty although more follow. */
const PAGES_AT_ONCE = 20;

let search = null;
let titles = new Map();

/** Sets the names of the groups for the results. */
export function setGroupNames(groups) {
  titles = new Map(groups.map((group) => [group.id, fullName(group) ?? numbered(group)]));
}

function numbered({ id, name }) {
  return name === null ? `group ${id}` : `${name} (${id})`;
}

/** Connects the form. */
export function startSearch() {
  byId("search").addEventListener("submit", (event) => {
    event.preventDefault();
    const ip = byId("search-ip").value.trim();
    search = { ip, entries: [], next: null };
    void goOn();
    void findConnections(search);
  });
  byId("search-more").addEventListener("click", () => void goOn());
}

async function goOn() {
  const mine = search;
  setText(byId("search-state"), "Searching…");
  show(byId("search-more"), false);
  try {
    await readPages(mine);
    if (mine === search) {
      showFound(mine);
    }
  } catch (error) {
    if (mine === search) {
      setText(byId("search-state"), `Search failed: ${error.message}`);
      show(byId("search-more"), mine.next !== null);
    }
    if (!(error instanceof RequestError)) {
      throw error; // a bug in this page
    }
  }
}

/** Reads pages until one has entries. */
async function readPages(mine) {
  const before = mine.entries.length;
  for (let pages = 0; pages < PAGES_AT_ONCE; pages += 1) {
    const page = await readPage(mine);
    mine.entries.push(...page.entries);
    mine.next = page.next;
    if (mine !== search || mine.next === null || mine.entries.length > before) {
      return;
    }
  }
}

async function readPage({ ip, next }) {
  const query = new URLSearchParams({ limit: PAGE });
  if (ip !== "") {
    query.set("ip", ip);
  }
  if (next !== null) {
    query.set("after", next);
  }
  const { status, body } = await request(`api/v1/stick_table?${query}`);
  if (status !== 200) {
    throw new RequestError(body.detail ?? `status ${status}`);
  }
  return body;
}

function showFound({ ip, entries, next }) {
  const shown = entries.slice(0, MAX_SHOWN);
  syncChildren(byId("search-rows"), shown, (stick) => stick.key, row);
  show(byId("search-found"), shown.length > 0);
  const isFull = entries.length >= MAX_SHOWN;
  show(byId("search-more"), next !== null && !isFull);
  const found = entries.length === 0 ? "No stick" : counted(entries.length, "stick");
  const where = ip === "" ? "in the table" : `of ${ip}`;
  const more = next === null ? "" : isFull ? "; more are in the API" : " so far";
  setText(byId("search-state"), `${found} ${where}${more}, as of ${clock(new Date())}`);
}

function row() {
  const columns = ["Key", "Group", "Expires", "Connections"];
  const cells = columns.map((title) => el("td", { role: "cell", "data-title": title }));
  return {
    element: el("tr", { role: "row" }, ...cells),
    update(stick) {
      setText(cells[0], stick.key);
      setText(cells[1], titles.get(stick.group) ?? `group ${stick.group}`);
      setText(cells[2], expiry(stick));
      setText(cells[3], count(stick.connections) + (stick.provisional ? " (provisional)" : ""));
    },
  };
}

async function findConnections(mine) {
  const query = new URLSearchParams({ limit: PAGE, ...(mine.ip === "" ? {} : { ip: mine.ip }) });
  let page = { entries: [], next: null };
  let text = "";
  try {
    const { status, body } = await request(`api/v1/connections?${query}`);
    if (status === 200) {
      page = body;
      const found = page.entries.length === 0 ? "No open connection" : counted(page.entries.length, "open connection");
      text = `${found} on this node${page.next === null ? "" : "; more are in the API"}`;
    } else if (status !== 400) { // the search for sticks reports a wrong address
      text = `No list of connections: ${body.detail ?? `status ${status}`}`;
    }
  } catch (error) {
    if (!(error instanceof RequestError)) {
      throw error; // a bug in this page
    }
    text = `No list of connections: ${error.message}`;
  }
  if (mine === search) {
    const rows = page.entries.map((connection, at) => ({ ...connection, at }));
    syncChildren(byId("connections-rows"), rows, ({ at }) => at, connectionRow);
    show(byId("connections-found"), rows.length > 0);
    setText(byId("connections-state"), text);
  }
}

function connectionRow() {
  const columns = ["Client", "Port", "Group", "Age", "Bytes"];
  const cells = columns.map((title) => el("td", { role: "cell", "data-title": title }));
  return {
    element: el("tr", { role: "row" }, ...cells),
    update({ client, key, port, protocol, group, ...counts }) {
      setText(cells[0], client.includes(key) ? client : `${client} (${key})`);
      setText(cells[1], `${port}/${protocol}`);
      setText(cells[2], group === null ? "none yet" : titles.get(group) ?? counts.group_name ?? `group ${group}`);
      setText(cells[3], `${duration(Math.floor(counts.age_seconds))}, idle ${duration(Math.floor(counts.idle_seconds))}`);
      setText(cells[4], `${bytes(counts.bytes_in)} in, ${bytes(counts.bytes_out)} out`);
    },
  };
}

function expiry({ expires_in_seconds: seconds }) {
  if (seconds === null) {
    return "held by a connection";
  }
  return seconds === 0 ? "expired" : `in ${duration(Math.ceil(seconds))}`;
}
