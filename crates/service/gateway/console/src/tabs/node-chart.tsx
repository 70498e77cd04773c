// A step chart of a cluster's node count. The pointer and the arrow keys select a point in time.

import type { NodeHistory } from "../api/gateway";
import { type View, h } from "../core/dom";
import { formatDate, plural } from "../core/format";
import type { Poller } from "../core/poller";
import { Segmented } from "../ui/controls";
import { Card, whenLoaded } from "../ui/display";

const MINUTE_MS = 60_000;
const RANGE_MINUTES = { "5 min": 5, "1 hour": 60, "24 hours": 24 * 60, "7 days": 7 * 24 * 60 };
type Range = keyof typeof RANGE_MINUTES;
const RANGES = Object.keys(RANGE_MINUTES) as Range[];
const ARROW_KEY_STEPS: Record<string, number> = { ArrowLeft: -0.02, ArrowRight: 0.02 };
const MAX_GRID_INTERVALS = 4;

/** A period with a constant node count. Positions run from 0 at the chart's left edge to 1 at its right edge. */
interface Step {
  from: number;
  to: number;
  nodes: number;
}

const clamp = (position: number) => Math.min(1, Math.max(0, position));
const percent = (position: number) => `${(position * 100).toFixed(2)}%`;

function toSteps({ samples, time: now }: NodeHistory, minutes: number): Step[] {
  const position = (time: string) => clamp(1 - (Date.parse(now) - Date.parse(time)) / (minutes * MINUTE_MS));
  return samples
    .map(({ time, nodes }, index) => ({ from: position(time), to: position(samples[index + 1]?.time ?? now), nodes }))
    .filter(({ to }) => to > 0);
}

/** Returns the shortest range that includes the first sample, up to a day. */
function defaultRange({ samples, time }: NodeHistory): Range {
  const minutes = (Date.parse(time) - Date.parse(samples[0]?.time ?? time)) / MINUTE_MS;
  return RANGES.slice(0, -1).find((range) => RANGE_MINUTES[range] >= minutes) ?? "24 hours";
}

export function createNodeChart(history: Poller<NodeHistory>): View {
  let selectedRange: Range | undefined;
  let cursor: number | undefined;

  function followPointer(event: PointerEvent) {
    const plot = (event.currentTarget as Element).querySelector("svg")?.getBoundingClientRect();
    cursor = plot && clamp((event.clientX - plot.left) / plot.width);
  }

  function followArrowKeys({ key }: KeyboardEvent) {
    const step = ARROW_KEY_STEPS[key];
    if (step) cursor = clamp((cursor ?? 1) + step);
  }

  return () => {
    if (!history.value) return <Card title="Nodes over time">{whenLoaded(history, () => null)}</Card>;
    const range = selectedRange ?? defaultRange(history.value);
    const minutes = RANGE_MINUTES[range];
    const now = Date.parse(history.value.time);
    const timeAt = (position: number) => now - (1 - position) * minutes * MINUTE_MS;
    const steps = toSteps(history.value, minutes);
    const nodesAt = (position: number) => steps.findLast(({ from }) => from <= position)?.nodes ?? 0;
    const area = steps.reduce((sum, { from, to, nodes }) => sum + (to - from) * minutes * nodes, 0);
    // The total counts whole seconds, so the area can slightly exceed it.
    const nodeMinutes = Math.min(area, history.value.nodeSeconds / 60);
    const caption =
      cursor === undefined
        ? `${plural(nodeMinutes, "node-minute")} in this period`
        : `${plural(nodesAt(cursor), "node")} on ${formatDate(timeAt(cursor))}`;
    const format: Intl.DateTimeFormatOptions =
      range === "7 days" ? { month: "short", day: "numeric" } : { timeStyle: range === "5 min" ? "medium" : "short" };
    const hideCursor = () => (cursor = undefined);

    return (
      <Card
        title="Nodes over time"
        description={caption}
        actions={
          <Segmented label="Period" options={RANGES} value={range} onChange={(value) => (selectedRange = value)} />
        }
      >
        {whenLoaded(history, () => (
          <div class="card-body">
            <div
              class="chart"
              role="img"
              aria-label={caption}
              tabindex="0"
              onpointermove={followPointer}
              onpointerleave={hideCursor}
              onkeydown={followArrowKeys}
              onblur={hideCursor}
            >
              <Plot
                steps={steps}
                cursor={cursor}
                label={(position) => new Date(timeAt(position)).toLocaleString(undefined, format)}
              />
            </div>
          </div>
        ))}
      </Card>
    );
  };
}

function Plot({ steps, cursor, label }: { steps: Step[]; cursor?: number; label: (position: number) => string }) {
  const peak = Math.max(2, ...steps.map(({ nodes }) => nodes));
  const interval = Math.ceil(peak / MAX_GRID_INTERVALS);
  const top = Math.ceil(peak / interval) * interval;
  const ticks = Array.from({ length: top / interval + 1 }, (_, index) => index * interval);
  const line = `M0 ${top}${steps.map(({ from, nodes }) => `H${from}V${top - nodes}`).join("")}H1`;
  return (
    <svg>
      {ticks.map((nodes) => {
        const y = percent(1 - nodes / top);
        return [
          <line class="chart-grid" x2="100%" y1={y} y2={y} />,
          <text x="-12" y={y} dy="4" text-anchor="end">
            {nodes}
          </text>,
        ];
      })}
      {/* Only the paths are stretched to the chart's size, so the labels keep their shape. */}
      <svg viewBox={`0 0 1 ${top}`} preserveAspectRatio="none">
        <path class="chart-area" d={`${line}V${top}`} />
        <path class="chart-line" d={line} />
      </svg>
      {["start", "middle", "end"].map((anchor, index) => (
        <text x={percent(index / 2)} y="100%" dy="22" text-anchor={anchor}>
          {anchor === "end" ? "Now" : label(index / 2)}
        </text>
      ))}
      {cursor !== undefined && <line class="chart-cursor" x1={percent(cursor)} x2={percent(cursor)} y2="100%" />}
    </svg>
  );
}
