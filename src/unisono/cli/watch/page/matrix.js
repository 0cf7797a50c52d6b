/* The link matrix: a row for each reporting node, a column for each peer, a line for each link. */

import { duration, html, milliseconds, note } from "./dom.js";

const ROOMY_NODES_MAX = 8;
const ROOMY_COLUMN_PIXELS = 105;
const MARKS = { good: "", warn: "△", bad: "▲" };

function shortLatency(value) {
  if (value >= 1000) return `${Math.round(value / 1000)}s`;
  return value.toFixed(value >= 9.95 ? 0 : 1);
}

/* `long` formats a value that stands alone, and `short` one in a matrix that is short of space. */
export const METRICS = {
  latency_ms: { title: "Latency", unit: "round-trip time in ms", long: milliseconds, short: shortLatency },
  loss_percent: { title: "Loss", unit: "lost pings in %", long: (value) => `${value}% loss`, short: String },
  mtu: {
    title: "MTU",
    unit: "path MTU in bytes",
    long: (value) => `MTU ${value}`,
    short: (value) => (value >= 10000 ? `${Math.floor(value / 1000)}k` : String(value)),
  },
};

export const isLarge = (daemon) => daemon.nodes.length > ROOMY_NODES_MAX;
const isCompact = (daemon) => isLarge(daemon) || innerWidth < ROOMY_COLUMN_PIXELS * (daemon.nodes.length + 2);
const isPoor = (measurement) => Boolean(measurement) && measurement.level !== "good";

export function countPoorLinks(daemon, metric) {
  const current = daemon.nodes.filter(({ report }) => report && report.stale_seconds === null);
  return current.flatMap(({ report }) => report.links).filter((link) => isPoor(link[metric])).length;
}

function tooltip(link, from, to) {
  const values = Object.keys(METRICS).filter((key) => link[key]).map((key) => METRICS[key].long(link[key].value));
  const facts = [link.state, link.is_active && "in use", ...values].filter(Boolean);
  return `${from.name} to ${to.name}, link ${link.number}: ${facts.join(", ")}`;
}

/* A roomy line also mentions the other measurements if they are poor, so that none is overlooked. */
function roomyLine(link, metric) {
  const label = html("small", {}, `${link.number}${link.is_active ? " ●" : ""}`);
  if (link.state !== "up") return ["bad", label, html("span", {}, `✕ ${link.state}`)];
  const others = Object.keys(METRICS).filter((key) => key !== metric && isPoor(link[key]));
  const shown = [metric, ...others].filter((key) => link[key]);
  const level = ["bad", "warn", "good"].find((name) => shown.some((key) => link[key].level === name));
  const texts = shown.map((key) => `${MARKS[link[key].level]} ${METRICS[key].long(link[key].value)}`.trim());
  return [level ?? "", label, html("span", {}, texts.map((text) => text.replaceAll(" ", "\u00a0")).join(", ") || "up")];
}

function compactLine(link, metric) {
  if (link.state !== "up") return ["bad", link.state === "down" ? "✕" : "→"];
  return link[metric] ? [link[metric].level, METRICS[metric].short(link[metric].value)] : ["", "?"];
}

function cell(from, to, links, metric, line) {
  if (from === to) return html("td", { class: "self" });
  const lines = (links ?? []).map((link) => {
    const [level, ...content] = line(link, metric);
    const kind = `link ${level}${link.is_active ? " active" : ""}`;
    return html("div", { class: kind, title: tooltip(link, from, to) }, ...content);
  });
  return html("td", {}, ...(lines.length ? lines : [note("?", "div")]));
}

/* A node whose report is stale may well be paused right now. */
function pauses({ paused_ms, stale_seconds }) {
  if (!paused_ms || stale_seconds !== null) return html("td", { class: "pauses" }, note("?", "div"));
  const text = paused_ms.value ? `${MARKS[paused_ms.level]} ${milliseconds(paused_ms.value)}` : "none";
  return html("td", { class: "pauses" }, html("div", { class: `link ${paused_ms.level}` }, text));
}

function row(from, daemon, metric) {
  const { report } = from;
  const heading = html("th", { scope: "row", title: from.name }, from.name);
  if (!report) {
    const text = from.state === "member" ? "no report yet (a node that runs Corosync sends none)" : "no report";
    const gap = html("td", { colspan: daemon.nodes.length + 1 }, note(text, "div"));
    return html("tr", { class: "silent" }, heading, gap);
  }
  const isStale = report.stale_seconds !== null;
  if (isStale) heading.append(html("small", {}, `stale, ${duration(report.stale_seconds)} old`));
  const byPeer = new Map(daemon.nodes.map((node) => [node.node_id, []]));
  for (const link of report.links) byPeer.get(link.node)?.push(link);
  const line = isCompact(daemon) ? compactLine : roomyLine;
  const cells = daemon.nodes.map((to) => cell(from, to, byPeer.get(to.node_id), metric, line));
  return html("tr", { class: isStale ? "stale" : "" }, heading, pauses(report), ...cells);
}

export function matrix(daemon, metric) {
  if (!daemon.measures_links) return note(`The transport ${daemon.transport} does not measure links.`);
  const columns = daemon.nodes.map(({ name }) => html("th", { scope: "col", title: name }, html("span", {}, name)));
  const paused = html("th", { scope: "col" }, "Paused", html("small", {}, "last minute"));
  return html("table", { class: isCompact(daemon) ? "compact" : "roomy" },
    html("thead", {}, html("tr", {}, html("td"), paused, ...columns)),
    html("tbody", {}, ...daemon.nodes.map((from) => row(from, daemon, metric))));
}

export function matrixLegend(daemon, metric) {
  if (!daemon?.measures_links) return "";
  return isCompact(daemon)
    ? `One line per link: ${METRICS[metric].unit} · underlined: in use · bold: elevated · filled: bad · ✕ down · → one way`
    : "One line per link, with its number · ● in use · △ elevated · ▲ bad";
}
