// The entry point of `/assets/charts.js` and `/assets/charts.css`: time series drawn by uPlot.

import "uplot/dist/uPlot.min.css";
import uPlot from "uplot";

const HEIGHT_PX = 180;
const MIN_SPAN_SECONDS = 60;
const FONT = "11px Inter, system-ui, sans-serif";
const WHOLE_INCREMENTS = Array.from({ length: 10 }, (_, power) => [1, 2, 5].map((step) => step * 10 ** power)).flat();

export interface ChartOptions {
  label: string;
  unit: string;
  /** The least value at the top of the axis, so that noise does not fill the chart. */
  minTop: number;
  /** Counts are drawn as bars, and need evenly spaced times. The default is a line. */
  kind?: "counts";
}

export interface Chart {
  /** Times are in seconds since the epoch. `errors` are the part of each count that has failed. */
  update: (times: number[], values: number[], errors?: number[]) => void;
  destroy: () => void;
}

/** uPlot's own range would extend a single sample to several days. */
function timeRange(times: ArrayLike<number>): [number, number] {
  const last = times[times.length - 1] ?? Date.now() / 1000;
  return [Math.min(times[0] ?? last, last - MIN_SPAN_SECONDS), last];
}

/** Includes the interval that starts at the last time. */
function barRange(times: ArrayLike<number>): [number, number] {
  const [first, last] = timeRange(times);
  return [first, last + (last - first) / Math.max(1, times.length - 1)];
}

function formatTimes(ticks: number[]): string[] {
  const timeStyle = ticks.every((seconds) => seconds % 60 === 0) ? "short" : "medium";
  return ticks.map((seconds) => new Date(seconds * 1000).toLocaleTimeString(undefined, { timeStyle }));
}

/** Draws with the `color`, `caret-color`, `outline-color` and `border-color` of `host`, which follow the theme. */
export function mountChart(host: HTMLElement, { label, unit, minTop, kind }: ChartOptions): Chart {
  const style = getComputedStyle(host);
  const axis = {
    font: FONT,
    stroke: () => style.color,
    grid: { stroke: () => style.borderTopColor, width: 1 },
    ticks: { show: false },
  };
  const hasBars = kind === "counts";
  const line = { label, width: 2, stroke: () => style.caretColor, points: { size: 4 } };
  const bar = { width: 0, paths: uPlot.paths.bars?.({ align: 1, size: [0.8] }), points: { show: false } };
  const bars = [
    { ...bar, label, fill: () => style.caretColor },
    { ...bar, label: "Errors", fill: () => style.outlineColor },
  ];
  const valueAxis = hasBars ? { size: 48, incrs: WHOLE_INCREMENTS } : { size: 70 };
  const numbers = new Intl.NumberFormat(undefined, { notation: hasBars ? "compact" : "standard" });
  const plot = new uPlot(
    {
      width: host.clientWidth,
      height: HEIGHT_PX,
      cursor: { show: !hasBars, y: false, drag: { x: false } },
      legend: { show: false },
      scales: {
        x: { range: ({ data: [times] }) => (hasBars ? barRange(times) : timeRange(times)) },
        y: { range: (_plot, _least, greatest) => [0, Math.max(minTop, greatest * 1.1)] },
      },
      axes: [
        { ...axis, space: 90, size: 30, gap: 8, values: (_, ticks) => formatTimes(ticks) },
        { ...axis, ...valueAxis, values: (_, ticks) => ticks.map((tick) => `${numbers.format(tick)} ${unit}`) },
      ],
      series: hasBars ? [{}, ...bars] : [{}, line],
    },
    [[], [], []],
    host,
  );
  const observer = new ResizeObserver(() => plot.setSize({ width: host.clientWidth, height: HEIGHT_PX }));
  observer.observe(host);
  return {
    update: (times, values, errors = []) => plot.setData([times, values, errors]),
    destroy: () => {
      observer.disconnect();
      plot.destroy();
    },
  };
}
