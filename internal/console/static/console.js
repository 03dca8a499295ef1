// Behaviour that HTML and htmx do not provide: charts, keys, and the steps of a search or a live tail.
// Data from the cluster is never parsed as HTML here.
"use strict";

const $ = (selector, root = document) => root.querySelector(selector);
const $$ = (selector, root = document) => [...root.querySelectorAll(selector)];

// stored runs an operation on web storage, which can be disabled or full.
function stored(operation) {
  try {
    return operation();
  } catch {
    return null;
  }
}

// Charts

const compact = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });
const exact = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const small = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });
const clock = (seconds) => new Date(seconds * 1000).toISOString().slice(11, 19);

// quantity formats a value with its unit. format is for values that are neither bytes nor below 1.
function quantity(value, unit, format) {
  if (unit === "B/s" && value >= 1) {
    const power = Math.min(4, Math.floor(Math.log10(value) / 3));
    return `${exact.format(value / 1000 ** power)} ${["", "k", "M", "G", "T"][power]}B/s`;
  }
  return (value < 1 ? small : format).format(value) + (/^[a-z]/i.test(unit) ? " " : "") + unit;
}

// withGaps interrupts the lines where points are more than gap seconds apart, because nothing is known of that time.
const withGaps = (points, gap) => points.flatMap((point, i) =>
  i && point[0] - points[i - 1][0] > gap ? [[point[0] - 1], point] : [point]);

// chart draws a card. Its data attributes list the name, unit and colour of each series. With data-two-axes, the
// second series has an axis of its own.
function chart(card) {
  if (card.plot) return;
  const area = $(".plot", card), note = $(".note", card), range = $("select", card);
  const [names, units, colors] = ["series", "units", "colors"].map((list) => card.dataset[list].split(","));
  const axisUnits = units.slice(0, "twoAxes" in card.dataset ? 2 : 1);
  // The theme's colours are resolved through an element, because they use light-dark().
  const probe = card.appendChild(document.createElement("i"));
  const color = (name) => () => {
    probe.style.color = `var(--${name})`;
    return getComputedStyle(probe).color;
  };
  const axis = (more) => ({
    stroke: color("muted"), font: `11px ${getComputedStyle(card).fontFamily}`, ticks: { show: false },
    grid: { stroke: color("line"), width: 1 }, ...more,
  });
  // Different headroom keeps two proportional series apart.
  const fromZero = (headroom) => ({ range: (_plot, _min, max) => [0, max > 0 ? max * headroom : 1] });
  const size = () => ({ width: area.clientWidth, height: 180 });
  card.plot = new uPlot({
    ...size(), padding: [12, axisUnits.length > 1 ? 0 : 28, 0, 0], cursor: { y: false, drag: { x: false } },
    scales: {
      x: { time: false, range: ({ data: [t] }) => t.length ? [Math.min(t[0], t.at(-1) - 50), t.at(-1)] : [0, 1] },
      0: fromZero(1.15), 1: fromZero(1.6),
    },
    series: [{ label: "UTC", value: (plot, t) => t ?? plot.data[0].length ? clock(t ?? plot.data[0].at(-1)) : "–" },
      ...names.map((label, i) => ({
        label, scale: `${Math.min(i, axisUnits.length - 1)}`, width: 2, points: { show: (plot) => plot.data[0].length < 3 },
        stroke: color(colors[i]), fill: i ? undefined : color("area"),
        value: (plot, v) => plot.data[0].length ? quantity(v ?? plot.data[i + 1].at(-1), units[i], exact) : "–",
      }))],
    axes: [axis({
      space: 110, size: 30, grid: { show: false }, incrs: [5, 10, 30, 60, 120, 300, 600, 1800, 3600, 7200],
      values: (_plot, times) => times.map(clock),
    }), ...axisUnits.map((unit, i) => axis({
      scale: `${i}`, side: i ? 1 : 3, size: 68,
      ...(i ? { grid: { show: false }, stroke: color(colors[i]) } : {}),
      values: (_plot, values) => values.map((v) => quantity(v, unit, compact)),
    }))],
  }, [[], ...names.map(() => [])], area);
  new ResizeObserver(() => area.clientWidth && card.plot.setSize(size())).observe(area);

  const url = new URL(card.dataset.chart, location.origin);
  let collected = []; // the current points of the responses so far
  async function load() {
    url.searchParams.set("window", range.value);
    try {
      const response = await fetch(url, { headers: { "Stele-Poll": "1" } });
      if (response.status === 204) return location.reload(); // the session has ended
      const { points: past = [], current, note: lacking = "" } = await response.json();
      // The collected points continue the brokers' history, or replace it if they keep none.
      const start = current?.[0] - parseInt(range.value) * (range.value.endsWith("h") ? 3600 : 60);
      if (current) collected = [...collected.filter(([t]) => t > start && t < current[0]), current];
      const points = [...past, ...collected.filter(([t]) => t > (past.at(-1)?.[0] ?? 0))];
      const drawn = withGaps(points, card.dataset.gap ?? Infinity);
      card.plot.setData([0, ...names].map((_name, i) => drawn.map((point) => point[i] ?? null)));
      note.textContent = lacking;
      card.dataset.points = points.length;
    } catch {
      note.textContent = "The data could not be loaded; retrying.";
    }
    note.hidden = !note.textContent;
  }
  async function poll() {
    if (!document.hidden) await load();
    if (card.isConnected) setTimeout(poll, card.dataset.interval * 1000);
  }
  range.addEventListener("change", load);
  poll();
}

// A search or a live tail continues by clicking #next, until the user stops it.

const maxLiveRows = 500;
let stopped = false, nextStep;

function continueScan() {
  const next = $("#next"), automatic = !!next && !stopped && "delay" in next.dataset;
  clearTimeout(nextStep);
  if (!next) return;
  next.hidden = automatic;
  $("#stop").hidden = !automatic;
  if (automatic) nextStep = setTimeout(() => document.hidden ? continueScan() : next.click(), next.dataset.delay);
  $$(".live #records > details").slice(maxLiveRows).forEach((row) => row.remove());
}

function stopScan() {
  stopped = true;
  htmx.trigger("#next", "htmx:abort");
  continueScan();
  $("#next").focus();
}

// Leaving the page stops a redrive. A browser that keeps the page for its Back button would let the step run on.

let redriveStep;

function cancelRedriveStep() {
  if (!redriveStep) return;
  redriveStep.onabort = null; // htmx would report the cancellation as an error
  redriveStep.abort();
}

document.addEventListener("htmx:beforeSend", ({ target, detail }) => {
  if (target.matches("#next[hx-post]")) redriveStep = detail.xhr;
});
addEventListener("beforeunload", cancelRedriveStep);
addEventListener("pagehide", cancelRedriveStep); // mobile browsers have no beforeunload

// Forms whose fields depend on a choice

function adaptForms() {
  const start = $("#seek [name=start]")?.value, method = $("#login [name=method]")?.value;
  if (start) {
    $("#at").hidden = $("#at input").disabled = start !== "offset" && start !== "time";
    $("#at span").textContent = start === "time" ? "Time (UTC)" : "Offset";
    $("#at input").placeholder = start === "time" ? "-15m or 2026-01-31 10:00" : "1200";
  }
  if (method) {
    const bearer = method === "OAUTHBEARER", token = method.endsWith("token");
    $("#user").hidden = bearer;
    $("#user span").textContent = token ? "Token ID" : "User";
    $("#secret span").textContent = bearer ? "Access token" : token ? "Token HMAC" : "Password";
  }
}

function switchTheme() {
  const root = document.documentElement;
  const dark = root.dataset.theme ? root.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  root.dataset.theme = dark ? "light" : "dark";
  stored(() => localStorage.setItem("theme", root.dataset.theme));
  redrawCharts();
}

const redrawCharts = () => $$("[data-chart]").forEach((card) => card.plot.redraw());
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", redrawCharts);

document.addEventListener("change", adaptForms);
document.addEventListener("change", ({ target }) => target.matches("[data-submit]") && target.form.requestSubmit());
document.addEventListener("click", ({ target }) => {
  const button = target.closest("button");
  if (button?.id === "theme") switchTheme();
  if (button?.id === "stop") stopScan();
  if (button?.id === "next") {
    stopped = false;
    button.hidden = true;
    $("#stop").hidden = false;
  }
  if (button && "copy" in button.dataset) {
    // The selection remains for browsers without the clipboard API, which needs HTTPS or localhost.
    getSelection().selectAllChildren(button.previousElementSibling);
    navigator.clipboard?.writeText(getSelection().toString()).then(() => button.textContent = "Copied", () => {});
  }
});

let afterG = false;
document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.target.closest("input, textarea, select")) {
    if (event.key === "Escape") event.target.blur();
    return;
  }
  const link = afterG && $$("aside [data-key]").find((a) => a.dataset.key === event.key);
  afterG = event.key === "g" && !link;
  if (link) link.click();
  if (event.key === "?") $("#show-keys")?.click();
  if (event.key === "/" && $("[type=search]")) {
    event.preventDefault();
    $("[type=search]").focus();
  }
  if (event.key === "j" || event.key === "k") {
    const rows = $$("tbody th a, #records summary");
    rows[Math.max(0, rows.indexOf(document.activeElement) + (event.key === "j" ? 1 : -1))]?.focus();
  }
});

// A periodic reload would take away the focus, a selection or an open section.
document.addEventListener("htmx:beforeRequest", (event) => {
  const busy = document.hidden || !getSelection().isCollapsed || $("#content :focus-visible, #content details[open]");
  if (event.target.matches("[data-live]") && busy) event.preventDefault();
});
document.addEventListener("htmx:sendError", (event) => {
  $("#offline").hidden = false;
  if (event.target.id === "next") stopScan();
});
document.addEventListener("htmx:afterOnLoad", () => $("#offline").hidden = true);
document.addEventListener("htmx:afterSettle", ({ target }) => {
  if (target.id === "more" || target.id === "records") continueScan();
  $$("[data-chart]").forEach(chart);
});
document.addEventListener("DOMContentLoaded", () => {
  adaptForms();
  $$("[data-chart]").forEach(chart);
  setTimeout(continueScan); // after htmx has processed the page
});
