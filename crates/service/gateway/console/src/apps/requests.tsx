// The requests and errors of an app's cluster over time, and the app's own last errors.

import type { Chart } from "/assets/charts.js";
import { type AppDetails, type AppId, apps } from "../api/deploy";
import { Fragment, h } from "../core/dom";
import { plural } from "../core/format";
import { loadBundle, loadStyleSheet } from "../core/lazy";
import { Poller } from "../core/poller";
import { Age, Card, whenLoaded } from "../ui/display";
import { ShortTable } from "../ui/table";
import { type Requests, countRequests, sum } from "./request-counts";

const POLL_INTERVAL_MS = 15_000;
const MAX_ERRORS = 10;
const SHORT_LIST_ROWS = 3;

export function createRequestCards(lifetime: AbortSignal, id: AppId) {
  const requests = new Poller(lifetime, (signal) => apps.requests(id, signal), POLL_INTERVAL_MS);
  const bundle = loadBundle(lifetime, "charts", () =>
    Promise.all([import("/assets/charts.js"), loadStyleSheet("/assets/charts.css")]),
  );
  const errorList = { isExpanded: false };
  let chart: Chart | undefined;
  lifetime.addEventListener("abort", () => chart?.destroy());

  function chartCard(report: Requests) {
    const counts = countRequests(report, Date.now());
    const totals = `${plural(sum(counts.requests), "request")} and ${plural(sum(counts.serverErrors), "server error")}`;
    const caption = `${totals} in ${counts.period.label}, for the whole cluster`;
    return (
      <Card title={`Requests per ${counts.period.intervalLabel}`} description={caption}>
        {whenLoaded(bundle, ([{ mountChart }]) => {
          const draw = (host: HTMLElement, created: boolean) => {
            if (created) {
              chart?.destroy();
              chart = mountChart(host, { label: "Requests", unit: "", minTop: 10, kind: "counts" });
            }
            chart?.update(counts.times, counts.requests, counts.serverErrors);
          };
          return <div class="time-series" role="img" aria-label={`Requests: ${caption}`} afterRender={draw} />;
        })}
      </Card>
    );
  }

  return ({ domains }: AppDetails) =>
    whenLoaded(requests, (report) => {
      const errors = report.log.filter(({ host, status = 0 }) => status >= 500 && domains.includes(host));
      return (
        <>
          {chartCard(report)}
          {errors.length > 0 && (
            <Card title="Last errors">
              <ShortTable
                state={errorList}
                limit={SHORT_LIST_ROWS}
                noun="errors"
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
