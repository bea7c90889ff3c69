// Failed connections: the latest of all clients, and those that a search has found.

import { byId, el, syncChildren, setText, show } from "./dom.js";
import { clock, count } from "./format.js";

/** Shows the latest failures. A click on a client calls `search` with its key or address. */
export function showFailures({ entries }, search) {
  const keys = entries.map(searchTextOf);
  // A row keeps its element, and so the focus, when other clients' failures push it down.
  const repeats = (at) => keys.slice(0, at).filter((key) => key === keys[at]).length;
  const rows = entries.map((failure, at) => ({ ...failure, key: keys[at], repeat: repeats(at) }));
  syncChildren(byId("failures"), rows, ({ key, repeat }) => `${repeat} ${key}`, ({ key }) => {
    const button = el("button", { type: "button", class: "place", title: "Explain this client" }, key);
    button.addEventListener("click", () => search(key));
    return failureView(button);
  });
  show(byId("failures-none"), entries.length === 0);
}

/** A key without the client's address or message is shared with other clients. */
function searchTextOf({ client, key }) {
  const address = client.replace(/^\[|\]?:\d+$/g, "");
  return key.includes(address) || key.includes("*/") ? key : address;
}

/** A list of one client's failures. */
export function failureList(failures) {
  const list = el("ol", { class: "failures" });
  syncChildren(list, failures, (failure) => failure, ({ client }) => failureView(el("span", { class: "place" }, client)));
  return list;
}

function failureView(client) {
  const when = el("span", { class: "note" });
  const where = el("span", { class: "note" });
  const why = el("p");
  return {
    element: el("li", {}, when, client, where, why),
    update({ time, count: times, port, protocol, group, target, cause }) {
      setText(when, clock(new Date(time)));
      setText(where, [`${port}/${protocol}`, group && `group ${group}`, target].filter(Boolean).join(" → "));
      setText(why, times > 1 ? `${count(times)} times: ${cause}` : cause);
    },
  };
}
