// The cluster: how this node serves clients, and the nodes of both Raft groups.

import { byId, el, syncChildren, mark, setText, setMark, show } from "./dom.js";
import { bytes, clock, count, counted, duration, nodeTitle } from "./format.js";

const NAMES = { stick_table: "Stick table", healthchecks: "Health checks" };
/** On a phone, CSS turns the tables into blocks. The ARIA roles keep them tables for screen readers. */
const COLUMNS = ["Node", "Role", "Behind", "Last message", "State"];

/** When the last leader fell silent, while the quorum is lost. It is kept, so that the banner's text stays the same. */
let leaderlessSince = null;

/** Shows the Raft groups. For a standalone node the section is hidden. */
export function showCluster(raft, ownNode, peers) {
  const witnesses = new Set(peers.filter((peer) => peer.witness).map((peer) => peer.node));
  const hung = new Set(peers.filter((peer) => peer.hung).map((peer) => peer.node));
  const withPeers = (member) => ({ ...member, witness: witnesses.has(member.node), hung: hung.has(member.node) });
  const groups = Object.keys(NAMES)
    .filter((name) => raft[name] !== null)
    .map((name) => ({ name, group: { ...raft[name], members: raft[name].members.map(withPeers) }, ownNode }));
  show(byId("cluster"), groups.length > 0);
  showServing(raft.node ?? null);
  syncChildren(byId("raft-groups"), groups, ({ name }) => name, raftView);
}

/** Shows whether this node can serve clients, and where its configuration differs. */
function showServing(node) {
  leaderlessSince = node?.quorum_lost ? leaderlessSince ?? lastLeaderTime(node) : null;
  const banner = node === null ? "" : bannerOf(node);
  setText(byId("cluster-banner"), banner);
  show(byId("cluster-banner"), banner !== "");
  setText(byId("cluster-serving"), node === null ? "" : servingSentence(node));
  const differences = node === null ? [] : node.differences;
  show(byId("cluster-differences"), differences.length > 0);
  syncChildren(byId("cluster-differences"), differences, (text) => text, differenceView);
}

/** A node whose leader answers too slowly loses the quorum although it has a lease. */
function lastLeaderTime({ without_lease_seconds: withoutLease, no_quorum_after_seconds: after }) {
  return new Date(Date.now() - Math.max(withoutLease ?? 0, after) * 1000);
}

function bannerOf({ barred, quorum_lost: isLost, no_quorum: policy }) {
  if (barred !== null) {
    return `The cluster rejects this node, so it must not serve clients: ${barred}`;
  }
  if (!isLost) {
    return "";
  }
  const what = policy === "assign"
    ? "known clients are served, new ones get a group by rendezvous hash"
    : "in services with sticks, clients are reset until one does";
  return `Quorum lost: no leader has answered since ${clock(leaderlessSince)}; ${what}`;
}

function servingSentence({ has_lease: hasLease, stated, barred, quorum_lost: isLost, counts, commit_latency: latency, agreed }) {
  const words = [hasLease ? "has a lease" : "has no lease"];
  if (!stated) {
    words.push("the cluster has not recorded its configuration yet");
  }
  if (latency.p50_seconds !== null) {
    words.push(`commits take ${duration(latency.p50_seconds)}, p99 ${duration(latency.p99_seconds)}`);
  }
  // Without a leader, the statuses that the cluster has agreed on do not apply.
  if (!isLost && barred === null) {
    words.push(`${count(agreed.groups_taking_new)} of ${counted(agreed.groups_total, "group")} take new clients`);
  }
  if (counts.alone > 0) {
    words.push(`${counted(counts.alone, "stick")} assigned without a leader, ${count(counts.yielded)} corrected later`);
  }
  return `This node ${words.join("; ")}`;
}

function differenceView(text) {
  const sign = mark();
  setMark(sign, "warning");
  return { element: el("li", {}, sign, el("span", {}, text)), update() {} };
}

function raftView({ name }) {
  const sign = mark();
  const state = el("span");
  const trouble = el("p", { class: "trouble" });
  const rows = el("tbody", { role: "rowgroup" });
  const log = el("p", { class: "note" });
  const titles = COLUMNS.map((title) => el("th", { role: "columnheader" }, title));
  const head = el("thead", { role: "rowgroup" }, el("tr", { role: "row" }, ...titles));
  const table = el("table", { role: "table", "aria-label": NAMES[name] }, head, rows);
  const line = el("p", { class: "line" }, sign, state);
  return {
    element: el("article", { class: "panel raft" }, el("h3", {}, NAMES[name]), line, trouble, table, log),
    update({ group, ownNode }) {
      setMark(sign, levelOf(group));
      setText(state, sentence(group, ownNode));
      setText(trouble, group.trouble ?? "");
      show(trouble, group.trouble !== null);
      const members = group.members.map((member) => ({ member, group, ownNode }));
      syncChildren(rows, members, ({ member }) => member.node, memberView);
      setText(log, logOf(group));
    },
  };
}

const answers = ({ connected, hung }) => connected && !hung;

function levelOf({ trouble, leader, has_lease: hasLease, members }) {
  if (trouble !== null || leader === null) {
    return "bad";
  }
  const isWhole = members.every((member) => answers(member) && member.conflict === null);
  return hasLease && isWhole ? "good" : "warning";
}

function sentence({ role, term, leader, has_lease: hasLease, forming, cluster, members }, ownNode) {
  if (cluster === null) {
    return `No cluster yet: ${forming.replace(/^no cluster yet: /, "")}`;
  }
  const who = leader === null ? "no leader" : leader === ownNode ? "led by this node" : `led by ${titleOf(leader, members)}`;
  return `This node is ${role} in term ${count(term)}, ${who}; ${hasLease ? "has a lease" : "has no lease"}`;
}

function titleOf(node, members) {
  return nodeTitle(members.find((member) => member.node === node) ?? { node, host: null });
}

function logOf({ log_bytes: size, first, last, commit, applied, snapshot_bytes: snapshot, leader_changes: changes }) {
  const entries = `entries ${count(first)} to ${count(last)}`;
  const words = [`Log of ${bytes(size)}: ${entries}, committed ${count(commit)}, applied ${count(applied)}`];
  if (snapshot !== null) {
    words.push(`snapshot of ${bytes(snapshot)}`);
  }
  words.push(counted(changes, "leader change"));
  return words.join("; ");
}

function memberView() {
  const cells = COLUMNS.map((title) => el("td", { role: "cell", "data-title": title }));
  const sign = mark();
  const state = el("span");
  cells[4].append(sign, state);
  return {
    element: el("tr", { role: "row" }, ...cells),
    update({ member, group, ownNode }) {
      const isOwn = member.node === ownNode;
      setText(cells[0], nodeTitle(member) + (isOwn ? " (this node)" : ""));
      setText(cells[1], (member.witness ? "witness, " : "") + roleOf(member, group));
      setText(cells[2], member.lag === null ? "–" : counted(member.lag, "entry", "entries"));
      setText(cells[3], lastMessage(member, isOwn));
      setMark(sign, member.conflict !== null ? "bad" : answers(member) ? "good" : "warning");
      setText(state, stateOf(member));
    },
  };
}

function stateOf({ conflict, connected, hung, snapshot_bytes: snapshot }) {
  if (conflict !== null) {
    return conflict;
  }
  const words = hung ? "does not answer" : connected ? "connected" : "not connected";
  return snapshot === null ? words : `${words}, has received ${bytes(snapshot)} of a snapshot`;
}

function roleOf({ node, votes }, { leader }) {
  if (node === leader) {
    return "leader";
  }
  return votes ? "follower" : "learner";
}

function lastMessage({ silent_seconds: silent }, isOwn) {
  if (isOwn || silent === null) {
    return "–";
  }
  return `${duration(silent)} ago`;
}
