/* The `unisono view` page: fetches a snapshot every second and redraws what has changed. */

import { graphs, severity, timeline } from "./charts.js";
import { $, clock, duration, html, note, update } from "./dom.js";
import { METRICS, countPoorLinks, isLarge, matrix, matrixLegend } from "./matrix.js";
import { drawStore } from "./store.js";

const POLL_INTERVAL_MS = 1000;
const TIMEOUT_MS = 5000;
const RANGES = { "10 min": 600, "1 h": 3600, All: Infinity };
const STATE_CLASSES = { member: "member", suspect: "suspect" };

const selected = { metrics: "latency_ms", ranges: "1 h" };
let last = { daemon: null, rates: null, events: [], error: "", time: 0, now: 0 };
/* The names are kept while the daemon is not responding. */
let clusterName = "Cluster";
let nodeNames = new Map();

/* -- components -------------------------------------------------------------------------------- */

function node({ node_id, name, is_local, state, cause, addresses, release }) {
  const facts = [`node ${node_id}${is_local ? " (local)" : ""}`, addresses.join(" "), release].filter(Boolean).join(" · ");
  return html("li", { class: STATE_CLASSES[state] ?? "missing", title: facts },
    html("h2", {}, html("span", {}, name), html("span", { class: "state" }, state)),
    html("p", { class: "identity" }, facts),
    cause && html("p", { class: "cause" }, cause));
}

function event(data) {
  const since = data.count > 1 ? ` since ${clock(data.start)}` : "";
  return html("li", { class: severity(data) },
    html("time", {}, clock(data.time)), html("span", {}, data.text), html("small", {}, data.extent + since));
}

function group({ name, size, processes }) {
  const more = size > processes.length ? ` and ${size - processes.length} more` : "";
  return html("li", {}, name, html("small", {}, `${size} ${size === 1 ? "process" : "processes"}: ${processes.join(" ")}${more}`));
}

function rate([name, perSecond]) {
  const digits = perSecond && perSecond < 100 ? 1 : 0;
  const shown = perSecond.toLocaleString("en", { minimumFractionDigits: digits, maximumFractionDigits: digits });
  return html("tr", {}, html("td", {}, name), html("td", {}, shown));
}

function buttons(id, values, label) {
  update($(id), values.map((value) => html("button", { value, "aria-pressed": value === selected[id] }, label(value))));
}

/* -- page -------------------------------------------------------------------------------------- */

function drawHead({ daemon, error, time, now }) {
  const verdict = daemon ? (daemon.quorate ? "quorate" : "no quorum") : "unknown";
  $("cluster").textContent = clusterName;
  $("verdict").textContent = verdict;
  $("verdict").className = `verdict ${!daemon ? "" : daemon.quorate ? "ok" : "failed"}`;
  document.title = `${clusterName}: ${verdict}`;
  const lost = daemon && !daemon.quorate ? `No quorum: ${daemon.quorum_reason}` : "";
  $("error").textContent = error ? `Cluster state unknown: ${error}` : lost;
  $("error").hidden = !$("error").textContent;
  const facts = !daemon ? [] : [daemon.quorate && daemon.quorum_reason,
    daemon.votes_needed && `quorum is ${daemon.votes_needed}`, `seen from ${daemon.name}`,
    `ring ${daemon.ring} ${daemon.state}`, daemon.ring_level != null && `ring level ${daemon.ring_level}`,
    `transport ${daemon.transport}`,
    `release ${daemon.version} up ${duration(daemon.uptime_seconds)}`];
  if (now - time > 2) facts.push(`last response ${duration(now - time)} ago`);
  update($("facts"), facts.filter(Boolean).map((fact) => html("span", {}, fact)));
  update($("warnings"), (daemon?.warnings ?? []).map((text) => html("li", {}, text)));
  $("warnings").hidden = !daemon?.warnings.length;
}

function drawLinks({ daemon, time }) {
  buttons("metrics", daemon?.measures_links ? Object.keys(METRICS) : [], (metric) => {
    const count = countPoorLinks(daemon, metric);
    return METRICS[metric].title + (count ? ` △ ${count}` : "");
  });
  update($("matrix"), [daemon ? matrix(daemon, selected.metrics) : note("unknown")]);
  $("matrix-legend").textContent = matrixLegend(daemon, selected.metrics);
  update($("graphs"), daemon ? graphs(daemon, time) : []);
}

function draw(snapshot) {
  last = snapshot;
  const { daemon, rates, events, time } = snapshot;
  if (daemon) {
    clusterName = daemon.cluster || (snapshot.store ? "Ring" : "(unnamed cluster)");
    nodeNames = new Map(daemon.nodes.map(({ node_id, name }) => [node_id, name]));
  }
  drawHead(snapshot);
  drawStore(snapshot.store);
  $("ring").hidden = snapshot.has_ring === false;
  $("nodes").className = daemon && isLarge(daemon) ? "compact" : "";
  update($("nodes"), daemon ? daemon.nodes.map(node) : [note("unknown", "li")]);
  drawLinks(snapshot);
  buttons("ranges", Object.keys(RANGES), String);
  update($("timeline"), timeline(events, nodeNames, time, RANGES[selected.ranges]));
  update($("events"), events.map(event));
  const groups = daemon?.groups;
  update($("groups"), groups?.length ? groups.map(group) : [note(groups ? "none" : "unknown", "li")]);
  $("groups-total").textContent = groups ? `${daemon.groups_total},` : "";
  update($("rates"), rates ? Object.entries(rates).map(rate) : [html("tr", {}, note("unknown", "td"))]);
}

async function fetchSnapshot() {
  try {
    const response = await fetch("snapshot.json", { signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (!response.ok) throw new Error(`status ${response.status}`);
    return await response.json();
  } catch {
    const events = last.events.map((data) => (data.is_ongoing ? { ...data, is_ongoing: false, extent: "end unknown" } : data));
    const error = "`unisono view` has exited or is not responding";
    const store = last.store && { verdict: "unknown", problems: [error] };
    return { ...last, daemon: null, rates: null, events, error, store };
  }
}

async function poll() {
  try {
    draw(await fetchSnapshot());
  } finally {
    setTimeout(poll, POLL_INTERVAL_MS);
  }
}

for (const id of Object.keys(selected)) {
  $(id).addEventListener("click", ({ target }) => {
    selected[id] = target.value ?? selected[id];
    draw(last);
  });
}
poll();
