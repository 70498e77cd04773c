// Unit tests of the intervals in an app's request chart.

import assert from "node:assert/strict";
import { test } from "node:test";
import { type Requests, countRequests, sum } from "../../../crates/service/gateway/console/src/apps/request-counts.ts";

const NOW_MS = Date.parse("2026-01-01T12:50:00Z");

function entry(minutesAgo: number, status?: number) {
  return { time: new Date(NOW_MS - minutesAgo * 60_000).toISOString(), method: "GET", host: "shop", path: "/", status };
}

/** In each case, the server has counted two requests, of which one failed. */
const CASES: Record<string, [log: Requests["log"], period: string]> = {
  "recent requests": [[entry(4, 200), entry(0, 503)], "5 minutes"],
  "an older request": [[entry(40, 200), entry(0, 503)], "1 hour"],
  "a server whose clock is ahead": [[entry(0, 200), entry(-1, 503)], "5 minutes"],
  "a truncated log with a TCP connection": [[entry(1), entry(0, 503)], "24 hours"],
  "a disabled log": [[], "24 hours"],
};

for (const [name, [log, period]] of Object.entries(CASES)) {
  await test(`the chart has all requests: ${name}`, () => {
    const hours = [{ start: "2026-01-01T12:00:00Z", requests: 2, serverErrors: 1 }];
    const counts = countRequests({ hours, log }, NOW_MS);
    assert.deepEqual([counts.period.label, sum(counts.requests), sum(counts.serverErrors)], [period, 2, 1]);
  });
}
