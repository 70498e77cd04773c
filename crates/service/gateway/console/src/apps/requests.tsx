// The requests and errors of an app's cluster by the hour, and the app's own last errors.

import type { Chart } from "/assets/charts.js";
import { type AppDetails, type AppId, type Requests, apps } from "../api/deploy";
import { Fragment, h } from "../core/dom";
import { formatNumber } from "../core/format";
import { loadBundle, loadStyleSheet } from "../core/lazy";
import { Poller } from "../core/poller";
import { Age, Card, whenLoaded } from "../ui/display";
import { Table } from "../ui/table";

const POLL_INTERVAL_MS = 15_000;
const HOUR_SECONDS = 3600;
const HOURS = 24;
const MAX_ERRORS = 10;

const CHARTS = [
  { counter: "requests", label: "Requests" },
  { counter: "serverErrors", label: "Server errors" },
] as const;

/** Returns a count for each of the last hours. The report omits those without traffic. */
function series({ hours }: Requests, counter: (typeof CHARTS)[number]["counter"]): [number[], number[]] {
  const current = Math.floor(Date.now() / 1000 / HOUR_SECONDS) * HOUR_SECONDS;
  const times = Array.from({ length: HOURS }, (_, index) => current - (HOURS - 1 - index) * HOUR_SECONDS);
  const counts = new Map(hours.map((hour) => [Date.parse(hour.start) / 1000, hour[counter]]));
  return [times, times.map((time) => counts.get(time) ?? 0)];
}

export function createRequestCards(lifetime: AbortSignal, id: AppId) {
  const requests = new Poller(lifetime, (signal) => apps.requests(id, signal), POLL_INTERVAL_MS);
  const bundle = loadBundle(lifetime, "charts", () =>
    Promise.all([import("/assets/charts.js"), loadStyleSheet("/assets/charts.css")]),
  );
  const mounted = new Map<string, Chart>();
  lifetime.addEventListener("abort", () => mounted.forEach((chart) => chart.destroy()));

  function card(report: Requests, { counter, label }: (typeof CHARTS)[number]) {
    const [times, values] = series(report, counter);
    const total = formatNumber(values.reduce((sum, value) => sum + value, 0));
    const caption = `${total} in ${HOURS} hours, for all of the cluster ${id.cluster}`;
    return (
      <Card title={label} description={caption}>
        {whenLoaded(bundle, ([{ mountChart }]) => {
          const draw = (host: HTMLElement, created: boolean) => {
            if (created) {
              mounted.get(counter)?.destroy();
              mounted.set(counter, mountChart(host, { label, unit: "/h", minTop: 10 }));
            }
            mounted.get(counter)?.update(times, values);
          };
          return <div class="time-series" role="img" aria-label={`${label}: ${caption}`} afterRender={draw} />;
        })}
      </Card>
    );
  }

  return ({ domains }: AppDetails) =>
    whenLoaded(requests, (report) => {
      const errors = report.log.filter(({ host, status = 0 }) => status >= 500 && domains.includes(host));
      return (
        <>
          <div class="side-by-side">{CHARTS.map((chart) => card(report, chart))}</div>
          {errors.length > 0 && (
            <Card title="Last errors">
              <Table
                rows={errors.slice(-MAX_ERRORS).reverse()}
                columns={{
                  Time: ({ time }) => <Age time={time} />,
                  Status: ({ status }) => status,
                  Request: ({ method, host, path }) => <code>{`${method} ${host}${path}`}</code>,
                }}
              />
            </Card>
          )}
        </>
      );
    });
}
