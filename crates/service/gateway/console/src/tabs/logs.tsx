// The Logs tab: selects a container and follows its log.

import { Fragment, type View, h } from "../core/dom";
import { plural } from "../core/format";
import { Outlet } from "../core/outlet";
import { clusterLink, currentRoute } from "../core/router";
import { type LogSource, MAX_LINES, followLog } from "../kubernetes/logs";
import { containerStatuses, explainPod, podStatus } from "../kubernetes/status";
import type { Pod } from "../kubernetes/types";
import { objectKey, watch } from "../kubernetes/watch";
import { Button, Checkbox, Search, Select, bind, matches } from "../ui/controls";
import { Badge, Empty, whenLoaded } from "../ui/display";
import { saveFile } from "../ui/export";
import type { Tab, TabContext } from "./tab";
import { NoPods } from "./workloads";

/** The viewer scrolls to new lines while it is within this distance of the end. */
const FOLLOW_THRESHOLD_PX = 24;

export const logsTab: Tab = { id: "logs", title: "Logs", create };

function create({ lifetime, name }: TabContext): View {
  const pods = watch(lifetime, name, "Pod");
  const events = watch(lifetime, name, "Event");
  const viewer = new Outlet(lifetime);
  const selection = { container: "", previous: false };
  const selectPod = (pod: string) => history.replaceState(null, "", clusterLink(name, "logs", { pod }));

  function podLog(pod: Pod) {
    const containers = [...pod.spec.containers, ...(pod.spec.initContainers ?? [])].map(({ name }) => name);
    const container = containers.includes(selection.container) ? selection.container : (containers[0] ?? "");
    const status = containerStatuses(pod).find(({ name }) => name === container);
    const hasPreviousRun = status?.lastState?.terminated !== undefined;
    const hasStarted = hasPreviousRun || Boolean(status?.state?.running ?? status?.state?.terminated);
    const previous = hasPreviousRun && selection.previous;
    const key = [pod.metadata.uid, container, previous, status?.restartCount].join("/");
    if (!hasStarted) viewer.clear();
    return {
      controls: (
        <>
          {containers.length > 1 && (
            <Select
              label="Container"
              options={containers}
              value={container}
              onChange={(value) => (selection.container = value)}
            />
          )}
          {hasPreviousRun && (
            <Checkbox state={selection} name="previous">
              Previous run
            </Checkbox>
          )}
        </>
      ),
      body: hasStarted ? (
        viewer.render(key, (signal) => createViewer(signal, { cluster: name, pod, container, previous }))
      ) : (
        <Empty icon="clock" title="The container has not started">
          {explainPod(pod, events.value)}
        </Empty>
      ),
    };
  }

  function content(all: Pod[]) {
    // Storing the default in the route keeps it selected when other Pods appear.
    const defaultPod = all.find(({ status }) => status?.phase === "Running") ?? all[0];
    if (defaultPod && !currentRoute().query.has("pod")) selectPod(objectKey(defaultPod));
    const selected = currentRoute().query.get("pod") ?? "";
    const pod = all.find((candidate) => objectKey(candidate) === selected);
    if (!pod) viewer.clear();
    if (all.length === 0) return <NoPods cluster={name} />;
    const log = pod && podLog(pod);
    return (
      <>
        <header>
          <div class="row">
            <Select label="Pod" options={all.map(objectKey)} value={selected} onChange={selectPod} />
            {log?.controls}
          </div>
          {pod && <Badge {...podStatus(pod)} />}
        </header>
        {log?.body ?? (
          <Empty icon="terminal" title="This Pod no longer exists">
            Select another Pod to see its log.
          </Empty>
        )}
      </>
    );
  }

  return () => (
    <section class="card" aria-label="Logs">
      {whenLoaded(pods, content)}
    </section>
  );
}

function createViewer(lifetime: AbortSignal, source: LogSource): View {
  const log = followLog(lifetime, source);
  const options = { filter: "", timestamps: false, follow: true };
  const trackScroll = (event: Event) => {
    const { scrollHeight, scrollTop, clientHeight } = event.currentTarget as Element;
    options.follow = scrollHeight - scrollTop - clientHeight < FOLLOW_THRESHOLD_PX;
  };
  let scrolledToLine: number | undefined;
  const scrollToNewLines = (element: Element) => {
    const lastLine = options.follow ? log.value?.at(-1)?.id : undefined;
    if (options.follow && lastLine !== scrolledToLine) element.scrollTop = element.scrollHeight;
    scrolledToLine = lastLine;
  };

  return () =>
    whenLoaded(log, (all) => {
      const lines = all.filter(({ text }) => matches(options.filter, text));
      const save = () => saveFile(`${source.pod.metadata.name}.log`, all.map(({ text }) => `${text}\n`).join(""));
      return (
        <>
          <div
            class="log"
            role="log"
            aria-label="Container log"
            tabindex="0"
            onscroll={trackScroll}
            afterRender={scrollToNewLines}
          >
            {lines.map(({ id, time, text }) => (
              <div key={id}>
                {options.timestamps && <time>{time.replace(/\.\d+/, "")}</time>}
                {text}
              </div>
            ))}
            {lines.length === 0 && (
              <p class="muted">{all.length > 0 ? "No lines match the filter." : "The log is empty."}</p>
            )}
          </div>
          <footer>
            <Search label="Filter lines" {...bind(options, "filter")} />
            <div class="row">
              <Checkbox state={options} name="follow">
                Follow
              </Checkbox>
              <Checkbox state={options} name="timestamps">
                Timestamps
              </Checkbox>
              <Button icon="download" onclick={save}>
                Save {all.length === MAX_LINES && "the last "}
                {plural(all.length, "line")}
              </Button>
            </div>
          </footer>
        </>
      );
    });
}
