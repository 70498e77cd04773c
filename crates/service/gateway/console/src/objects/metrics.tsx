// Charts of a Pod's CPU and memory use. The server keeps no history, so the page collects the samples.

import type { Chart, ChartOptions } from "/assets/charts.js";
import { getJson, withQuery } from "../api/http";
import { type View, h } from "../core/dom";
import { formatNumber, parseQuantity } from "../core/format";
import { loadBundle, loadStyleSheet } from "../core/lazy";
import { Outlet } from "../core/outlet";
import { Poller } from "../core/poller";
import { collectionPath } from "../kubernetes/resources";
import { fieldSelector } from "../kubernetes/selectors";
import type { KubeObject, Pod } from "../kubernetes/types";
import { Card, whenLoaded } from "../ui/display";
import type { Target } from "./target";

const POD_METRICS = { apiVersion: "metrics.k8s.io/v1beta1", plural: "pods" };
const POLL_INTERVAL_MS = 5000;
const MAX_SAMPLES = 360;

type Metric = "cpu" | "memory";
type Sample = Record<Metric | "seconds", number>;

interface PodMetrics extends KubeObject {
  containers: { usage: Partial<Record<Metric, string>> }[];
}

/** `perUnit` converts cores and bytes to the chart's unit. */
const CHARTS: (ChartOptions & { metric: Metric; perUnit: number })[] = [
  { metric: "cpu", label: "CPU", unit: "mCPU", perUnit: 0.001, minTop: 10 },
  { metric: "memory", label: "Memory", unit: "MiB", perUnit: 2 ** 20, minTop: 4 },
];

export function createMetricsCards(lifetime: AbortSignal, target: Target<Pod>): View {
  const outlet = new Outlet(lifetime);
  return () => {
    if (target.object().status?.phase === "Running") return outlet.render("", (signal) => createCharts(signal, target));
    outlet.clear();
    return null;
  };
}

function pollSamples(lifetime: AbortSignal, { cluster, object }: Target<Pod>): Poller<Sample[]> {
  const { namespace, name } = object().metadata;
  // Unlike a get, a list succeeds before the Pod's first measurement.
  const query = { fieldSelector: fieldSelector("metadata.name", name) };
  const url = withQuery(collectionPath(cluster, POD_METRICS, namespace), query);
  let samples: Sample[] = [];
  const load = async (signal: AbortSignal) => {
    const { items } = await getJson<{ items: PodMetrics[] }>(url, signal);
    const containers = items.find(({ metadata }) => metadata.name === name)?.containers;
    if (!containers) return samples;
    const total = (metric: Metric) =>
      containers.reduce((sum, { usage }) => sum + parseQuantity(usage[metric] ?? "0"), 0);
    const sample = { seconds: Date.now() / 1000, cpu: total("cpu"), memory: total("memory") };
    samples = [...samples, sample].slice(-MAX_SAMPLES);
    return samples;
  };
  return new Poller(lifetime, load, POLL_INTERVAL_MS);
}

function createCharts(lifetime: AbortSignal, target: Target<Pod>): View {
  const samples = pollSamples(lifetime, target);
  const bundle = loadBundle(lifetime, "charts", () =>
    Promise.all([import("/assets/charts.js"), loadStyleSheet("/assets/charts.css")]),
  );
  const mounted = new Map<Metric, Chart>();
  lifetime.addEventListener("abort", () => mounted.forEach((chart) => chart.destroy()));

  function card(options: (typeof CHARTS)[number]) {
    const { metric, label, unit, perUnit } = options;
    const times = samples.value?.map(({ seconds }) => seconds) ?? [];
    const values = samples.value?.map((sample) => sample[metric] / perUnit) ?? [];
    const format = (value: number) => `${formatNumber(value)} ${unit}`;
    const latest = values.at(-1);
    const caption =
      latest === undefined ? "Waiting for a measurement" : `${format(latest)} now, peak ${format(Math.max(...values))}`;
    const plot = () =>
      whenLoaded(bundle, ([{ mountChart }]) => {
        const draw = (host: HTMLElement, created: boolean) => {
          if (created) {
            mounted.get(metric)?.destroy();
            mounted.set(metric, mountChart(host, options));
          }
          mounted.get(metric)?.update(times, values);
        };
        return <div class="time-series" role="img" aria-label={`${label}: ${caption}`} afterRender={draw} />;
      });
    return (
      <Card title={label} description={caption}>
        {whenLoaded(samples, () => latest !== undefined && plot())}
      </Card>
    );
  }

  return () => <div class="side-by-side">{CHARTS.map(card)}</div>;
}
