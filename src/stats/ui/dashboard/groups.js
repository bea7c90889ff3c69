// The list of groups, those with problems first. A few groups are cards; many are rows that open.

import { byId, syncChildren, setText, show } from "./dom.js";
import { count, counted } from "./format.js";
import { STATES, cardView, checkWarningOf, isWell, reasonOf, roleOf, rowView, stateOf, titleOf } from "./group.js";

/** Most groups that are shown as cards. */
const MAX_CARDS = 9;
/** Groups that are well fill the list up to this length. Other groups, and rows in use, are always listed. */
const SHORT_LIST = 15;

const filter = byId("groups-filter");
const collator = new Intl.Collator("en", { numeric: true });

let entries = [];
let showsAll = false;

/** Connects the filter and the button. */
export function startGroups() {
  filter.addEventListener("input", showList);
  byId("groups-more").addEventListener("click", () => {
    showsAll = !showsAll;
    showList();
  });
}

/** Shows the groups as read at `now`. `since` has the time when each status began, by group id. */
export function showGroups(now, groups, since, inCluster) {
  const rank = (group) => (isWell(group) ? STATES.length : STATES.indexOf(stateOf(group)));
  const sorted = [...groups].sort((a, b) => rank(a) - rank(b) || collator.compare(a.label, b.label));
  entries = sorted.map((group) => ({ now, group, since: since.get(group.id) ?? null, inCluster }));
  showList();
}

function showList() {
  const words = filter.value.toLowerCase().split(/\s+/).filter(Boolean);
  const found = entries.filter(({ group }) => words.every((word) => matches(group, word)));
  const areFew = found.length <= MAX_CARDS;
  const length = Math.max(found.filter(({ group }) => !isWell(group)).length, SHORT_LIST);
  const inUse = byId("group-rows").querySelectorAll(":scope > [open], :scope > :focus-within");
  const kept = new Set([...inUse].map((row) => Number(row.dataset.row)));
  const shortList = found.filter(({ group }, at) => at < length || kept.has(group.id));
  const rows = showsAll ? found : shortList;
  syncChildren(byId("groups"), areFew ? found : [], ({ group }) => group.id, cardView);
  syncChildren(byId("group-rows"), areFew ? [] : rows, ({ group }) => group.id, rowView);
  show(byId("group-rows"), !areFew);
  const filtered = words.length > 0 ? ` of ${counted(entries.length, "group")}` : "";
  setText(byId("groups-summary"), (summary(found) || "none") + filtered);
  const left = found.length - shortList.length;
  show(byId("groups-more"), left > 0);
  setText(byId("groups-more"), showsAll ? "Show fewer" : `Show ${count(left)} more (all Up)`);
}

/** A state is compared as a whole, because "up" is also a part of "group" and "backup". */
function matches(group, word) {
  const isWord = (text) => text.toLowerCase() === word;
  if (STATES.some(isWord)) {
    return isWord(stateOf(group)) || (isWord("Failing") && checkWarningOf(group) !== "");
  }
  const hasWord = (text) => text?.toLowerCase().includes(word);
  return [titleOf(group), group.service, stateOf(group), reasonOf(group), roleOf(group)].some(hasWord)
    || group.targets.some(({ target, address }) => hasWord(target) || hasWord(address));
}

/** "2 failing, 1 draining, 3 up" */
function summary(found) {
  const words = STATES.map((state) => {
    const amount = found.filter(({ group }) => stateOf(group) === state).length;
    return amount > 0 ? `${count(amount)} ${state.toLowerCase()}` : null;
  });
  return words.filter(Boolean).join(", ");
}
