// One row for each service, those with problems first.

import { byId, el, syncChildren, mark, setText, setAttribute, setMark } from "./dom.js";
import { clientCounts, count, counted, serviceTitle } from "./format.js";
import { countIn, isWell } from "./group.js";

const LEVELS = ["bad", "warning", "good"];

/** Shows the services. */
export function showServices(services, groups, inCluster) {
  const groupsOf = ({ name }) => groups.filter(({ service = null }) => service === name);
  const rows = services.map((service) => ({ ...service, inCluster, ...judge(service, groupsOf(service)) }));
  rows.sort((a, b) => LEVELS.indexOf(a.level) - LEVELS.indexOf(b.level));
  syncChildren(byId("services"), rows, ({ name }) => name, serviceView);
}

function judge({ takes_new_clients: takesNew, resets_clients: resets }, own) {
  const [groups, up, failing] = [own.length, countIn("Up", own), countIn("Failing", own)];
  const words = [groups === 0 ? "no server" : `${count(up)} of ${counted(groups, "group")} up`];
  if (failing > 0) {
    words.push(`${count(failing)} failing`);
  }
  if (resets) {
    words.push("resets all clients");
  } else if (!takesNew) {
    words.push("takes no new clients");
  }
  const state = words.join(", ");
  if (resets || !takesNew || failing === groups) {
    return { level: "bad", state };
  }
  return { level: own.every(isWell) ? "good" : "warning", state };
}

function serviceView({ name }) {
  const sign = mark();
  const ports = el("span", { class: "note" });
  const state = el("span", { class: "status" });
  const clients = el("span", { class: "note" });
  const element = el("li", { class: "row" }, sign, el("b", {}, serviceTitle(name)), ports, state, clients);
  return {
    element,
    update(service) {
      setAttribute(element, "data-level", service.level);
      setMark(sign, service.level);
      setText(ports, service.ports);
      setText(state, service.state);
      setText(clients, clientCounts(service, service.inCluster));
    },
  };
}
