// Divides a cluster's requests into the intervals of a chart.

export interface Requests {
  /** The hours with traffic, oldest first. */
  hours: { start: string; requests: number; serverErrors: number }[];
  /** A TCP connection has no status. */
  log: { time: string; method: string; host: string; path: string; status?: number }[];
}

export interface RequestCounts {
  period: Period;
  /** The start of each interval, in seconds since the epoch. */
  times: number[];
  requests: number[];
  serverErrors: number[];
}

interface Period {
  label: string;
  intervalLabel: string;
  intervalSeconds: number;
  intervals: number;
}

const DAY: Period = { label: "24 hours", intervalLabel: "hour", intervalSeconds: 3600, intervals: 24 };
const SHORT_PERIODS: Period[] = [
  { label: "5 minutes", intervalLabel: "10 seconds", intervalSeconds: 10, intervals: 30 },
  { label: "15 minutes", intervalLabel: "30 seconds", intervalSeconds: 30, intervals: 30 },
  { label: "1 hour", intervalLabel: "minute", intervalSeconds: 60, intervals: 60 },
];

export const sum = (values: number[]) => values.reduce((total, value) => total + value, 0);

function countIn(period: Period, samples: Requests["hours"], nowMs: number): RequestCounts {
  const intervalAt = (timeMs: number) => Math.floor(timeMs / 1000 / period.intervalSeconds);
  const intervals = samples.map(({ start }) => intervalAt(Date.parse(start)));
  // The server's clock may be ahead of the browser's.
  const first = Math.max(intervalAt(nowMs), ...intervals) - period.intervals + 1;
  const groups = Array.from({ length: period.intervals }, (_, offset) =>
    samples.filter((_sample, index) => intervals[index] === first + offset),
  );
  return {
    period,
    times: groups.map((_, offset) => (first + offset) * period.intervalSeconds),
    requests: groups.map((group) => sum(group.map(({ requests }) => requests))),
    serverErrors: groups.map((group) => sum(group.map(({ serverErrors }) => serverErrors))),
  };
}

/**
 * Returns the shortest period that has all of the last day's requests. Short periods come from the access log, so a
 * cluster whose log is truncated or disabled gets the hourly counts.
 */
export function countRequests({ hours, log }: Requests, nowMs: number): RequestCounts {
  const day = countIn(DAY, hours, nowMs);
  const total = sum(day.requests);
  if (total === 0) return day;
  const samples = log.flatMap(({ time, status }) =>
    status ? { start: time, requests: 1, serverErrors: Number(status >= 500) } : [],
  );
  const candidates = SHORT_PERIODS.map((period) => countIn(period, samples, nowMs));
  return candidates.find(({ requests }) => sum(requests) >= total) ?? day;
}
