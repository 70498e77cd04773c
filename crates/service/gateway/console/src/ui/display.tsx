// Cards, badges and the loading, empty and error states.

import { NetworkError, ResponseError } from "../api/http";
import { type Child, h } from "../core/dom";
import { formatAge, formatDate, sentence } from "../core/format";
import type { Poller } from "../core/poller";
import { sectionLink } from "../core/router";
import type { Status } from "../kubernetes/status";
import { Button } from "./controls";
import { Icon, type IconName } from "./icon";

export function Brand() {
  return (
    <a class="brand" href={sectionLink()} aria-label="socialweb.computer">
      <img src="/assets/icon.svg" alt="" width="26" height="26" />
      <span>
        socialweb<span class="muted">.computer</span>
      </span>
    </a>
  );
}

export function Card(props: { title: string; description?: string; actions?: Child; children?: Child }) {
  return (
    <section class="card" aria-label={props.title}>
      <header>
        <div>
          <h2>{props.title}</h2>
          {props.description && <p class="hint">{props.description}</p>}
        </div>
        {props.actions && <div class="row">{props.actions}</div>}
      </header>
      {props.children}
    </section>
  );
}

export function Stat(props: { label: string; value?: Child; unit?: string; children?: Child }) {
  return (
    <div class="stat" role="group" aria-label={props.label}>
      <p class="hint">{props.label}</p>
      <p>
        <strong>{props.value ?? "–"}</strong> <span class="hint">{props.unit}</span>
      </p>
      {props.children}
    </div>
  );
}

export function Badge({ label, tone }: Status) {
  return <span class={`badge ${tone}`}>{label}</span>;
}

export function Age({ time }: { time: string }) {
  return (
    <time class="age" datetime={time} title={formatDate(time)}>
      {formatAge(time)} ago
    </time>
  );
}

/** Tenants and VMs choose addresses, so only a web URL without a wildcard becomes a link. */
export function WebAddress({ url }: { url: string }) {
  if (!/^https?:[/][/][^*]+$/.test(url)) return <code>{url}</code>;
  return (
    <a href={url} target="_blank" rel="noopener noreferrer">
      {url}
    </a>
  );
}

export function Empty(props: { icon: IconName; title: string; action?: Child; children?: Child }) {
  return (
    <div class="empty">
      <span class="emblem">
        <Icon name={props.icon} />
      </span>
      <h2>{props.title}</h2>
      <p class="muted">{props.children}</p>
      {props.action}
    </div>
  );
}

export function Notice({ tone, children }: { tone: Status["tone"]; children: Child }) {
  return (
    <div class={`notice ${tone}`} role={tone === "bad" ? "alert" : "status"}>
      <Icon name={tone === "good" ? "check" : "alert"} />
      <div>{children}</div>
    </div>
  );
}

export function ErrorNotice({ error }: { error?: Error }) {
  return error && <Notice tone="bad">{sentence(error.message)}</Notice>;
}

export function Skeleton() {
  return (
    <div class="skeleton" role="status" aria-label="Loading">
      <span />
      <span />
      <span />
    </div>
  );
}

/** Renders nothing for a failure. Any other refusal lasts until the role or the cluster changes, so a retry is useless. */
function refusalOf(error?: Error): Child {
  if (!(error instanceof ResponseError)) return undefined;
  if (error.reason === "RoleRequired") {
    return (
      <Empty icon="key" title="Your role does not include this">
        {sentence(error.message)}
      </Empty>
    );
  }
  if (error.code !== "ClusterNotRunning") return undefined;
  return (
    <Empty icon="pause" title="The cluster is stopped">
      Its objects and volumes are kept. Start the cluster to see this.
    </Empty>
  );
}

/** Renders a poller's value, or its loading or error state. A stale value stays visible below the error. */
export function whenLoaded<T>(source: Poller<T>, render: (value: T) => Child): Child {
  const { value, error } = source;
  const refusal = refusalOf(error);
  if (refusal) return refusal;
  // The offline banner already reports network errors.
  if (value !== undefined) return [!(error instanceof NetworkError) && <ErrorNotice error={error} />, render(value)];
  if (!error) return <Skeleton />;
  const retry = <Button onclick={() => void source.refresh()}>Try again</Button>;
  return (
    <Empty icon="alert" title="Loading failed" action={retry}>
      {sentence(error.message)}
    </Empty>
  );
}
