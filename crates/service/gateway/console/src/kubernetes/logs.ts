// Follows a container's log across reconnects.

import { send, withQuery } from "../api/http";
import { streamLines } from "../api/stream";
import { Poller } from "../core/poller";
import type { Pod } from "./types";

export const MAX_LINES = 2000;
const MAX_LINE_LENGTH = 16_384;

// eslint-disable-next-line no-control-regex -- Terminal colour codes start with the ESC control character.
const ANSI_SEQUENCE = /\x1b\[[0-9;?]*[A-Za-z]/g;

export interface LogLine {
  id: number;
  /** A fixed-width RFC 3339 timestamp, so string order is time order. */
  time: string;
  text: string;
}

export interface LogSource {
  cluster: string;
  pod: Pod;
  container: string;
  previous: boolean;
}

export function followLog(lifetime: AbortSignal, { cluster, pod, container, previous }: LogSource): Poller<LogLine[]> {
  const path = `/k8s/${cluster}/api/v1/namespaces/${pod.metadata.namespace ?? ""}/pods/${pod.metadata.name}/log`;
  let lines: LogLine[] = [];
  let nextId = 0;

  /** Returns the URL that continues the log, and a function that appends the lines of its response. */
  function resume({ follow }: { follow: boolean }) {
    // `sinceTime` has a resolution of one second, so the response repeats lines that were already received.
    const lastTime = lines.at(-1)?.time ?? "";
    let repeatsAtLastTime = lines.filter((line) => line.time === lastTime).length;
    const sinceTime = lastTime ? lastTime.replace(/\.\d+/, "") : undefined;
    const url = withQuery(path, { container, previous, follow, sinceTime, timestamps: true, tailLines: MAX_LINES });
    const append = (received: string[]) => {
      for (const line of received.filter(Boolean)) {
        const [time = ""] = line.split(" ", 1);
        if (time < lastTime || (time === lastTime && repeatsAtLastTime-- > 0)) continue;
        const text = line.slice(time.length + 1).replace(ANSI_SEQUENCE, "");
        lines.push({ id: nextId++, time, text: truncate(text) });
      }
      lines = lines.slice(-MAX_LINES);
      return lines;
    };
    return { url, append };
  }

  return new Poller<LogLine[]>(lifetime, async (signal, publish) => {
    const backlog = resume({ follow: false });
    const response = await send(backlog.url, { signal });
    publish(backlog.append((await response.text()).split("\n")));
    const live = resume({ follow: true });
    await streamLines(live.url, signal, (received) => publish(live.append(received)));
    return lines;
  });
}

function truncate(text: string): string {
  return text.length > MAX_LINE_LENGTH ? `${text.slice(0, MAX_LINE_LENGTH)}…` : text;
}
