// Graphs of the CPU, memory and requests of a service or a stack, with its limits, deploys and kills for memory.

import { h } from "preact";
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { POLL_MS, useQuery } from "../api/queries.js";
import { verdictOf } from "../api/verdicts.js";
import { bytes, cpu, dateTime, millis, rounded, wallBefore } from "../format.js";
import { select } from "./controls.js";
import { card, emptyState, notice, whenLoaded } from "./elements.js";
import { html } from "./html.js";
import { loadStyles, useLazy } from "./lazy.js";
import { theme } from "./theme.js";

/** @import UPlot from "uplot" */

/**
 * @typedef {object} Metric
 * @property {{label: string, field: keyof api.UsagePoint, colour: string}[]} series
 * @property {(value: number) => string} format
 * @property {number} minTop The lowest top of the axis, so that noise stays flat.
 * @property {number[]} [steps] The possible distances between grid lines.
 * @property {(limits: api.Limits) => number} [limit] One task's limit, or 0.
 */

/** @typedef {{limit: number, marks: api.TimelineEntry[]}} Overlay */

/**
 * The kinds of the timeline's entries that are marked.
 * @type {Record<string, {label: string, colour: string}>}
 */
const MARKS = {
  deploy: { label: "Deploy", colour: "#3f87f0" },
  oom: { label: "Killed for memory", colour: "#e5534b" },
};
const LIMIT_COLOUR = "#d29922";

const HEIGHT = 150;
/** A limit that is more than this many times the peak is out of the picture, so that the curve stays readable. */
const MAX_HEADROOM = 10;
const RANGES = [
  ["300", "Last 5 minutes"],
  ["1800", "Last 30 minutes"],
  ["21600", "Last 6 hours"],
  ["86400", "Last 24 hours"],
];

/** @type {Metric} */
const CPU = {
  series: [{ label: "CPU", field: "cpus", colour: "#14a0b4" }],
  format: cpu,
  minTop: 0.01,
  limit: ({ cpuNanos = 0 }) => Number(cpuNanos) / 1e9,
};
/** @type {Metric} */
const MEMORY = {
  series: [{ label: "Memory", field: "memoryBytes", colour: "#8b73f0" }],
  format: bytes,
  minTop: 2 ** 20,
  steps: Array.from({ length: 50 }, (_, power) => 2 ** power),
  limit: ({ memoryBytes = 0 }) => Number(memoryBytes),
};
/** @type {Metric} */
const REQUESTS = {
  series: [
    { label: "Requests", field: "requestsPerSecond", colour: "#3f87f0" },
    { label: "Errors", field: "errorsPerSecond", colour: "#e5534b" },
  ],
  format: (value) => `${rounded(value)}/s`,
  minTop: 1,
};

const loadPlot = () => Promise.all([import("uplot"), loadStyles("vendor/uplot/uPlot.min.css")]);

/** @param {{target: api.GetUsageHistoryRequest, services: api.Service[]}} props */
export function Graphs({ target, services }) {
  const isNew = services.every(({ meta }) => Date.now() - millis(meta.createdAt) < 300_000);
  const [range, setRange] = useState(isNew ? "300" : "1800");
  const seconds = Number(range);
  const query = useQuery("Usage/GetUsageHistory", { ...target, seconds, peaks: true }, { every: POLL_MS });
  const since = useMemo(() => wallBefore(seconds), [seconds]);
  const timeline = useQuery(
    "History/GetTimeline",
    { service: target.service, stack: target.stack, since },
    { every: 4 * POLL_MS },
  );
  const marks = timeline.data?.entries?.filter(({ kind = "" }) => Object.hasOwn(MARKS, kind)) ?? [];
  const library = useLazy(loadPlot);
  const metrics = services.some(({ spec }) => spec.routing?.routes) ? [CPU, MEMORY, REQUESTS] : [CPU, MEMORY];
  const graphs = whenLoaded(library, ([{ default: Plot }]) =>
    whenLoaded(query, (history) =>
      history.points
        ? metrics.map((metric) =>
            h(Graph, {
              key: metric.series[0].label + theme(),
              Plot,
              metric,
              history,
              seconds,
              overlay: { marks, limit: totalLimit(metric, services) },
            }),
          )
        : emptyState("No samples", "Nodes sample their running tasks every five seconds."),
    ),
  );
  const notes = Object.entries(MARKS)
    .filter(([kind]) => marks.some((mark) => mark.kind === kind))
    .map(([, { label, colour }]) => html`<span class="key" style=${{ "--tone": colour }}>${label}</span>`);
  if (seconds > 1800) notes.push(html`<span class="muted">Each point is the peak of five minutes.</span>`);
  const missing = query.data?.missingNodes;
  const content = html`
    ${missing && notice("warn", `The usage of these nodes is missing: ${missing.join(", ")}`)}
    <div class="graphs">${graphs}</div>
    ${notes.length > 0 && html`<footer class="row">${notes}</footer>`}`;
  return card("Usage", content, select("Time range", RANGES, range, setRange));
}

/**
 * Returns the sum of the limits of all tasks that should run, or 0 if one of them has none.
 * @param {Metric} metric @param {api.Service[]} services
 */
function totalLimit({ limit = () => 0 }, services) {
  const active = services.filter((service) => verdictOf(service).desired > 0);
  const limits = active.map(
    (service) => limit(service.spec.task?.container?.limits ?? {}) * verdictOf(service).desired,
  );
  return limits.includes(0) ? 0 : limits.reduce((sum, part) => sum + part, 0);
}

/** @param {{Plot: typeof UPlot, metric: Metric, history: api.GetUsageHistoryResponse, seconds: number, overlay: Overlay}} props */
function Graph({ Plot, metric, history, seconds, overlay }) {
  const latest = useRef(overlay);
  latest.current = overlay;
  const container = useRef(/** @type {HTMLElement | null} */ (null));
  const plot = useRef(/** @type {UPlot | null} */ (null));
  const [hoveredTime, setHoveredTime] = useState(0);
  useEffect(() => {
    const element = /** @type {HTMLElement} */ (container.current);
    const created = new Plot(plotOptions(metric, element, setHoveredTime, latest), [], element);
    const observer = new ResizeObserver(() => created.setSize({ width: element.clientWidth, height: HEIGHT }));
    observer.observe(element);
    plot.current = created;
    return () => {
      observer.disconnect();
      created.destroy();
    };
  }, []);
  useEffect(
    () => plot.current?.setData(plotData(metric, history, seconds)),
    [history, overlay.limit, overlay.marks.length],
  );

  const hovered = history.points?.find(({ time }) => Number(time) === hoveredTime);
  const point = hovered ?? history.points?.at(-1);
  const legend = metric.series.map(
    ({ label, field, colour }) => html`
      <span class="key" style=${{ "--tone": colour }}>
        ${label}<strong>${metric.format(Number(point?.[field] ?? 0))}</strong>
      </span>`,
  );
  const limit = html`<span class="key" style=${{ "--tone": LIMIT_COLOUR }}>Limit<strong>${metric.format(overlay.limit)}</strong></span>`;
  return html`
    <figure>
      <figcaption>${legend}${overlay.limit > 0 && limit}${hovered && html`<time>${dateTime(`${hovered.time}000000000`).slice(11)}</time>`}</figcaption>
      <div class="plot" style=${{ height: `${HEIGHT}px` }} ref=${container} />
    </figure>`;
}

/**
 * Returns a value for each step of the range, with gaps where no node has a sample.
 * @param {Metric} metric @param {api.GetUsageHistoryResponse} history @param {number} seconds
 * @returns {UPlot.AlignedData}
 */
function plotData({ series }, { points = [], stepSeconds: step = 5 }, seconds) {
  const byTime = new Map(points.map((point) => [Number(point.time), point]));
  const end = Math.max(Math.floor(Date.now() / 1000 / step - 1) * step, ...byTime.keys());
  const times = Array.from({ length: seconds / step + 1 }, (_, index) => end - seconds + index * step);
  const samples = times.map((time) => byTime.get(time));
  return [times, ...series.map(({ field }) => samples.map((point) => (point ? Number(point[field] ?? 0) : null)))];
}

/**
 * @param {Metric} metric
 * @param {HTMLElement} element
 * @param {(time: number) => void} onHover
 * @param {{current: Overlay}} overlay
 * @returns {UPlot.Options}
 */
function plotOptions({ series, format, minTop, steps }, element, onHover, overlay) {
  const { color, borderColor, fontFamily } = getComputedStyle(element);
  const axis = { stroke: color, font: `11px ${fontFamily}`, ticks: { show: false } };
  /**
   * A sample between two gaps has no line, so it gets a dot.
   * @type {UPlot.Series.Points.Filter}
   */
  const filter = ({ data }, index) =>
    [...data[index].keys()].filter((at) => (data[index][at - 1] ?? data[index][at + 1] ?? null) === null);
  return {
    width: element.clientWidth,
    height: HEIGHT,
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, sync: { key: "usage" } },
    hooks: {
      setCursor: [({ data, cursor }) => onHover(data[0]?.[cursor.idx ?? -1] ?? 0)],
      draw: [(plot) => drawOverlay(plot, overlay.current)],
    },
    scales: {
      y: {
        range: (_plot, _min, max) => [
          0,
          Math.max(minTop, max * 1.15, overlay.current.limit <= max * MAX_HEADROOM ? overlay.current.limit * 1.1 : 0),
        ],
      },
    },
    axes: [
      {
        ...axis,
        size: 24,
        space: 60,
        incrs: [1, 2, 5, 10, 30, 60, 120, 240, 480].map((minutes) => minutes * 60),
        values: "{HH}:{mm}",
        grid: { show: false },
      },
      {
        ...axis,
        size: 56,
        space: 24,
        incrs: steps,
        values: (_plot, values) => values.map(format),
        grid: { stroke: borderColor, width: 1 },
      },
    ],
    series: [
      {},
      ...series.map(({ colour }) => ({
        stroke: colour,
        fill: `${colour}22`,
        width: 1.5,
        points: { show: false, filter },
      })),
    ],
  };
}

/**
 * Draws a dashed line at the limit, and one at the time of each mark.
 * @param {UPlot} plot @param {Overlay} overlay
 */
function drawOverlay(plot, { limit, marks }) {
  const { ctx, bbox } = plot;
  /** @type {(colour: string, from: [number, number], to: [number, number]) => void} */
  const line = (colour, from, to) => {
    ctx.strokeStyle = colour;
    ctx.beginPath();
    ctx.moveTo(...from);
    ctx.lineTo(...to);
    ctx.stroke();
  };
  ctx.save();
  ctx.lineWidth = devicePixelRatio;
  ctx.setLineDash([4 * devicePixelRatio, 3 * devicePixelRatio]);
  const [y, right] = [plot.valToPos(limit, "y", true), bbox.left + bbox.width];
  if (limit > 0 && y >= bbox.top) line(LIMIT_COLOUR, [bbox.left, y], [right, y]);
  for (const { wall, kind = "" } of marks) {
    const x = Math.min(plot.valToPos(millis(wall) / 1000, "x", true), right);
    if (x >= bbox.left) line(MARKS[kind].colour, [x, bbox.top], [x, bbox.top + bbox.height]);
  }
  ctx.restore();
}
