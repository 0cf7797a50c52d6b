/* The store's section of the page. The server has already formatted every value. */

import { storeGraphs } from "./charts.js";
import { $, html, note, update } from "./dom.js";

const SAMPLES_MAX = 600;
const samples = [];
const STATE_CLASSES = { present: "present", lagging: "lagging", absent: "absent" };

function table({ title, columns, rows, total }) {
  const state = columns.indexOf("state");
  const line = (row) => html("tr", { class: STATE_CLASSES[row[state]] ?? "" }, ...row.map((cell) => html("td", {}, cell)));
  const omitted = total - rows.length;
  return html("div", { id: `store-${title}`, class: "card", tabindex: 0 },
    html("h2", {}, title),
    rows.length && html("table", {},
      html("thead", {}, html("tr", {}, ...columns.map((column) => html("th", { scope: "col" }, column)))),
      html("tbody", {}, ...rows.map(line))),
    omitted > 0 ? note(`${omitted.toLocaleString("en")} not listed`) : !rows.length && note("none"));
}

export function drawStore(store) {
  $("store").hidden = !store;
  if (!store) return;
  const { verdict, origin = "", problems = [], notes = [], facts = [], tables = [] } = store;
  $("store-verdict").textContent = verdict;
  $("store-verdict").className = `verdict ${verdict === "healthy" ? "ok" : "failed"}`;
  update($("store-notes"), [origin, ...notes].filter(Boolean).map((text) => html("span", {}, text)));
  update($("store-problems"), problems.map((text) => html("li", {}, text)));
  $("store-problems").hidden = !problems.length;
  update($("store-facts"), facts.map(([label, text]) => html("div", { class: "card" }, html("dt", {}, label), html("dd", {}, text))));
  if (samples.push([Date.now() / 1000, store.sample]) > SAMPLES_MAX) samples.shift();
  update($("store-graphs"), storeGraphs(samples));
  update($("store-tables"), tables.map(table));
  document.title = `Store: ${verdict}`;
}
