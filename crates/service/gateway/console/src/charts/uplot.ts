// The entry point of `/assets/charts.js` and `/assets/charts.css`: time series drawn by uPlot.

import "uplot/dist/uPlot.min.css";
import uPlot from "uplot";

const HEIGHT_PX = 180;
const MIN_SPAN_SECONDS = 60;
const FONT = "11px Inter, system-ui, sans-serif";

export interface ChartOptions {
  label: string;
  unit: string;
  /** The least value at the top of the axis, so that noise does not fill the chart. */
  minTop: number;
}

export interface Chart {
  /** Times are in seconds since the epoch. */
  update: (times: number[], values: number[]) => void;
  destroy: () => void;
}

/** uPlot's own range would extend a single sample to several days. */
function timeRange(times: ArrayLike<number>): [number, number] {
  const last = times[times.length - 1] ?? Date.now() / 1000;
  return [Math.min(times[0] ?? last, last - MIN_SPAN_SECONDS), last];
}

/** Draws with the `color`, `caret-color` and `border-color` of `host`, which follow the theme. */
export function mountChart(host: HTMLElement, { label, unit, minTop }: ChartOptions): Chart {
  const style = getComputedStyle(host);
  const axis = {
    font: FONT,
    stroke: () => style.color,
    grid: { stroke: () => style.borderTopColor, width: 1 },
    ticks: { show: false },
  };
  const formatTime = (seconds: number) => new Date(seconds * 1000).toLocaleTimeString();
  const plot = new uPlot(
    {
      width: host.clientWidth,
      height: HEIGHT_PX,
      cursor: { y: false, drag: { x: false } },
      legend: { show: false },
      scales: {
        x: { range: ({ data: [times] }) => timeRange(times) },
        y: { range: (_plot, _least, greatest) => [0, Math.max(minTop, greatest * 1.1)] },
      },
      axes: [
        { ...axis, space: 110, size: 30, values: (_, ticks) => ticks.map(formatTime) },
        { ...axis, size: 70, values: (_, ticks) => ticks.map((tick) => `${tick} ${unit}`) },
      ],
      series: [{}, { label, width: 2, stroke: () => style.caretColor, points: { size: 4 } }],
    },
    [[], []],
    host,
  );
  const observer = new ResizeObserver(() => plot.setSize({ width: host.clientWidth, height: HEIGHT_PX }));
  observer.observe(host);
  return {
    update: (times, values) => plot.setData([times, values]),
    destroy: () => {
      observer.disconnect();
      plot.destroy();
    },
  };
}
