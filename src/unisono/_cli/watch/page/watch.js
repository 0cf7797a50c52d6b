/* The page of `unisono view`: asks for the picture once a second and draws what has changed.
   Everything that comes from the cluster is set as text, never as markup. */
"use strict";

const PAUSE_MS = 1000;
const ANSWER_MS = 5000;
const $ = (id) => document.getElementById(id);
const drawn = new Map();
let last = { daemon: null, rates: null, events: [], trouble: "", time: 0, now: 0 };

function element(name, text, kind = "") {
  const made = document.createElement(name);
  made.textContent = text;
  if (kind) made.className = kind;
  return made;
}

function put(id, known, make) {
  /* Draw a part again only when it says something else: selections and scrolling stay. */
  const said = JSON.stringify(known);
  if (drawn.get(id) === said) return;
  drawn.set(id, said);
  $(id).replaceChildren(...make(known));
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

const unknown = (tag = "li") => [element(tag, "not known", "unknown")];

/* -- parts ----------------------------------------------------------------------------------- */

function link({ number, state, latency_ms }) {
  const row = element("div", "", state === "up" ? "link" : "link failed");
  const latency = latency_ms === null ? "latency not known" : `${latency_ms.toFixed(2)} ms`;
  row.append(element("span", `link ${number} ${state}`), element("span", state === "up" ? latency : ""));
  return row;
}

function node(known) {
  const item = element("li", "", known.is_member ? "member" : "missing");
  const heading = element("h2", `Node ${known.node_id}`);
  heading.append(element("span", known.is_member ? "member" : "not a member", "state"));
  item.append(heading, element("p", known.addresses.join(" ")));
  if (known.is_local) item.append(element("p", "seen from here"));
  else if (known.links && known.links.length) item.append(...known.links.map(link));
  else item.append(element("p", known.note || "links not known", "unknown"));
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

/* -- the whole --------------------------------------------------------------------------------- */

function head({ daemon, trouble, time, now }) {
  const verdict = daemon ? (daemon.quorate ? "quorate" : "no quorum") : "not known";
  const name = daemon ? daemon.cluster || "(unnamed cluster)" : drawn.get("name") || "Cluster";
  drawn.set("name", name);
  $("cluster").textContent = name;
  $("verdict").textContent = verdict;
  $("verdict").className = `verdict ${!daemon ? "" : daemon.quorate ? "ok" : "failed"}`;
  document.title = `${name}: ${verdict}`;
  const lost = daemon && !daemon.quorate ? `No quorum: ${daemon.quorum_reason}` : "";
  $("trouble").textContent = trouble ? `The state of the cluster is not known: ${trouble}` : lost;
  $("trouble").hidden = !$("trouble").textContent;
  const facts = !daemon ? [] : [daemon.quorate && daemon.quorum_reason,
    daemon.votes_needed && `quorum is ${daemon.votes_needed}`, `seen from node ${daemon.node_id}`,
    `ring ${daemon.ring} ${daemon.state}`, `transport ${daemon.transport}`,
    `daemon ${daemon.version} up ${duration(daemon.uptime_seconds)}`];
  if (now - time > 2) facts.push(`last reply ${duration(now - time)} ago`);
  put("facts", facts.filter(Boolean), (all) => all.map((fact) => element("span", fact)));
}

function draw(picture) {
  last = picture;
  const { daemon, rates, events } = picture;
  head(picture);
  put("warnings", daemon ? daemon.warnings : [], (all) => all.map((text) => element("li", text)));
  $("warnings").hidden = !(daemon && daemon.warnings.length);
  put("nodes", daemon && daemon.nodes, (all) => all ? all.map(node) : unknown());
  put("events", events, (all) => all.length ? all.map(event) : unknown());
  put("groups", daemon && daemon.groups, (all) =>
    !all ? unknown() : all.length ? all.map(group) : [element("li", "none", "unknown")]);
  $("groups-total").textContent = daemon ? `${daemon.groups_total},` : "";
  put("rates", rates && Object.entries(rates), (all) => {
    if (all) return all.map(rate);
    const row = element("tr", "");
    row.append(...unknown("td"));
    return [row];
  });
}

async function ask() {
  try {
    const answer = await fetch("picture.json", { signal: AbortSignal.timeout(ANSWER_MS) });
    if (!answer.ok) throw new Error(`status ${answer.status}`);
    draw(await answer.json());
  } catch {
    draw({ ...last, daemon: null, rates: null, trouble: "`unisono view` has ended or does not reply" });
  }
  setTimeout(ask, PAUSE_MS);
}

ask();
