/* The `unisono view` page: fetches a snapshot every second and redraws the parts that changed.
   Data from the cluster is always inserted as text, never as markup. */
"use strict";

const POLL_INTERVAL_MS = 1000;
const TIMEOUT_MS = 5000;
const $ = (id) => document.getElementById(id);
const drawn = new Map();
let last = { daemon: null, rates: null, events: [], error: "", time: 0, now: 0 };

function element(name, text, className = "") {
  const created = document.createElement(name);
  created.textContent = text;
  if (className) created.className = className;
  return created;
}

function update(id, data, render) {
  /* Redraw only when the data has changed, to preserve the selection and scroll position. */
  const serialized = JSON.stringify(data);
  if (drawn.get(id) === serialized) return;
  drawn.set(id, serialized);
  $(id).replaceChildren(...render(data));
}

function duration(seconds) {
  if (seconds < 120) return `${Math.floor(seconds)} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86400)} days`;
}

function clock(time) {
  const at = new Date(time * 1000);
  const day = at.toDateString() === new Date().toDateString() ? "" : `${at.toLocaleDateString()} `;
  return day + at.toLocaleTimeString("en-GB");
}

const unknown = (tag = "li") => [element(tag, "unknown", "unknown")];

/* -- components ------------------------------------------------------------------------------ */

function link({ number, state, latency_ms }) {
  const row = element("div", "", state === "up" ? "link" : "link failed");
  const latency = latency_ms === null ? "latency unknown" : `${latency_ms.toFixed(2)} ms`;
  row.append(element("span", `link ${number} ${state}`), element("span", state === "up" ? latency : ""));
  return row;
}

function node(data) {
  const item = element("li", "", data.is_member ? "member" : "missing");
  const heading = element("h2", `Node ${data.node_id}`);
  heading.append(element("span", data.is_member ? "member" : "not a member", "state"));
  item.append(heading, element("p", data.addresses.join(" ")));
  if (data.is_local) item.append(element("p", "local node"));
  else if (data.links && data.links.length) item.append(...data.links.map(link));
  else item.append(element("p", data.note || "links unknown", "unknown"));
  return item;
}

function event({ time, is_good, text }) {
  const item = element("li", "", is_good === null ? "" : is_good ? "good" : "bad");
  item.append(element("time", clock(time)), element("span", text));
  return item;
}

function group({ name, size, processes }) {
  const item = element("li", name);
  const more = size > processes.length ? ` and ${size - processes.length} more` : "";
  item.append(element("small", `${size} ${size === 1 ? "process" : "processes"}: ${processes.join(" ")}${more}`));
  return item;
}

function rate([name, perSecond]) {
  const row = element("tr", "");
  const digits = perSecond && perSecond < 100 ? 1 : 0;
  const shown = perSecond.toLocaleString("en", { minimumFractionDigits: digits, maximumFractionDigits: digits });
  row.append(element("td", name), element("td", shown));
  return row;
}

/* -- page -------------------------------------------------------------------------------------- */

function head({ daemon, error, time, now }) {
  const verdict = daemon ? (daemon.quorate ? "quorate" : "no quorum") : "unknown";
  const name = daemon ? daemon.cluster || "(unnamed cluster)" : drawn.get("name") || "Cluster";
  drawn.set("name", name);
  $("cluster").textContent = name;
  $("verdict").textContent = verdict;
  $("verdict").className = `verdict ${!daemon ? "" : daemon.quorate ? "ok" : "failed"}`;
  document.title = `${name}: ${verdict}`;
  const lost = daemon && !daemon.quorate ? `No quorum: ${daemon.quorum_reason}` : "";
  $("error").textContent = error ? `Cluster state unknown: ${error}` : lost;
  $("error").hidden = !$("error").textContent;
  const facts = !daemon ? [] : [daemon.quorate && daemon.quorum_reason,
    daemon.votes_needed && `quorum is ${daemon.votes_needed}`, `seen from node ${daemon.node_id}`,
    `ring ${daemon.ring} ${daemon.state}`, `transport ${daemon.transport}`,
    `daemon ${daemon.version} up ${duration(daemon.uptime_seconds)}`];
  if (now - time > 2) facts.push(`last response ${duration(now - time)} ago`);
  update("facts", facts.filter(Boolean), (all) => all.map((fact) => element("span", fact)));
}

function draw(snapshot) {
  last = snapshot;
  const { daemon, rates, events } = snapshot;
  head(snapshot);
  update("warnings", daemon ? daemon.warnings : [], (all) => all.map((text) => element("li", text)));
  $("warnings").hidden = !(daemon && daemon.warnings.length);
  update("nodes", daemon && daemon.nodes, (all) => all ? all.map(node) : unknown());
  update("events", events, (all) => all.length ? all.map(event) : unknown());
  update("groups", daemon && daemon.groups, (all) =>
    !all ? unknown() : all.length ? all.map(group) : [element("li", "none", "unknown")]);
  $("groups-total").textContent = daemon ? `${daemon.groups_total},` : "";
  update("rates", rates && Object.entries(rates), (all) => {
    if (all) return all.map(rate);
    const row = element("tr", "");
    row.append(...unknown("td"));
    return [row];
  });
}

async function poll() {
  try {
    const response = await fetch("snapshot.json", { signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (!response.ok) throw new Error(`status ${response.status}`);
    draw(await response.json());
  } catch {
    draw({ ...last, daemon: null, rates: null, error: "`unisono view` has exited or is not responding" });
  }
  setTimeout(poll, POLL_INTERVAL_MS);
}

poll();
