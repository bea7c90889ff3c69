// The most important values of the node, each with a chart of the last five minutes.

import { byId, el, setText, setAttribute, show, svg } from "./dom.js";
import { bytes, change, count, counted, rate, short } from "./format.js";
import { Chart } from "./chart.js";
import { Rate, Series } from "./series.js";

const MINUTE_MS = 60 * 1000;

const connections = new Series();
const accepted = new Rate();
const bytesIn = new Rate();
const bytesOut = new Rate();
const bytesAll = new Rate();
const sticks = new Series();
const failures = new Rate();
const datagrams = new Rate();

const tiles = {
  connections: tile("Connections"),
  accepted: tile("New connections"),
  traffic: tile("Throughput", 2),
  sticks: tile("Sticks"),
  failures: tile("Failed or refused"),
};

function tile(title, lines = 1) {
  const figure = el("p", { class: "figure" }, "–");
  const note = el("p", { class: "note" }, "\u00a0");
  const chart = new Chart(title, lines);
  const element = el("article", { class: "tile" }, el("h3", {}, title), figure, note, chart.element);
  byId("tiles").append(element);
  return { element, figure, note, chart };
}

/** In the chart of the throughput, the dashed line is the outgoing traffic. */
const directions = { in: el("span"), out: el("span") };
const dashes = svg("svg", { class: "chart swatch", viewBox: "0 0 18 4", "aria-hidden": "true" });
dashes.append(svg("path", { class: "line second", d: "M0 2H18" }));
const outgoing = el("span", { class: "unbroken" }, dashes, directions.out);
tiles.traffic.note.replaceChildren(directions.in, outgoing);

/** Shows an overview that was read at `now`. */
export function showTotals(now, { totals, failed, sticks: table }) {
  connections.add(now, totals.connections);
  accepted.count(now, totals.accepted);
  bytesIn.count(now, totals.bytes_in);
  bytesOut.count(now, totals.bytes_out);
  bytesAll.count(now, totals.bytes_in + totals.bytes_out);
  sticks.add(now, table.entries);
  failures.count(now, failed);
  showUdp(now, totals.udp);
  drawTotals(now);

  setText(tiles.connections.figure, count(totals.connections));
  setText(tiles.connections.note, share(totals.connections, totals.max_connections, connections));
  setText(tiles.accepted.figure, rate(accepted.now));
  setText(tiles.accepted.note, `${short(totals.accepted)} since the start`);
  setText(tiles.traffic.figure, rate(bytesAll.now, bytes));
  setText(directions.in, `in ${rate(bytesIn.now, bytes)}, `);
  setText(directions.out, `out ${rate(bytesOut.now, bytes)}`);
  setText(tiles.sticks.figure, count(table.entries));
  setText(tiles.sticks.note, share(table.entries, table.max_entries, sticks));
  setText(tiles.failures.figure, rate(failures.now));
  setAttribute(tiles.failures.figure, "data-level", failures.now > 0 ? "bad" : null);
  setText(tiles.failures.note, `${count(failed)} since the start`);
}

/** Only a node with UDP has this tile. */
function showUdp(now, udp) {
  datagrams.count(now, udp.datagrams_in + udp.datagrams_out);
  const isUsed = udp.ports + udp.sessions > 0;
  if (!isUsed && !tiles.udp) {
    return;
  }
  tiles.udp ??= tile("UDP datagrams");
  show(tiles.udp.element, isUsed);
  setText(tiles.udp.figure, rate(datagrams.now));
  setText(tiles.udp.note, `${counted(udp.sessions, "session")}, ${short(udp.datagrams_dropped)} dropped`);
}

/** Adds a gap to every chart, because the proxy did not answer. */
export function addGapToTotals(now) {
  for (const series of [connections, accepted, bytesIn, bytesOut, bytesAll, sticks, failures, datagrams]) {
    series.add(now, null);
  }
  drawTotals(now);
}

function drawTotals(now) {
  tiles.connections.chart.draw(now, [connections], count);
  tiles.accepted.chart.draw(now, [accepted], perSecond);
  tiles.traffic.chart.draw(now, [bytesAll, bytesOut], (value) => rate(value, bytes));
  tiles.sticks.chart.draw(now, [sticks], count);
  tiles.failures.chart.draw(now, [failures], perSecond);
  tiles.udp?.chart.draw(now, [datagrams], perSecond);
}

function share(value, most, series) {
  const percent = most > 0 ? (value / most) * 100 : 0;
  const shown = percent > 0 && percent < 1 ? "under 1" : percent.toFixed(0);
  const grown = series.changeIn(MINUTE_MS);
  const trend = grown === null ? "" : `, ${change(grown)}/min`;
  return `${shown} % of ${count(most)}${trend}`;
}

const perSecond = (value) => rate(value);
