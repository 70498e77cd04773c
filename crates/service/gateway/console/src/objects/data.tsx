// The keys and values of a ConfigMap or a Secret. A Secret's values enter the page only on request.

import { type View, h, redraw } from "../core/dom";
import { plural } from "../core/format";
import type { DataObject } from "../kubernetes/types";
import { Button } from "../ui/controls";
import { Card } from "../ui/display";
import { Snippet } from "../ui/export";
import { Table } from "../ui/table";
import type { Target } from "./target";

export function createDataCard(lifetime: AbortSignal, { resource, object }: Target<DataObject>): View {
  const isSecret = resource.kind === "Secret";
  const revealed = new Set<string>();
  const hideAll = () => {
    revealed.clear();
    redraw();
  };
  document.addEventListener("visibilitychange", hideAll, { signal: lifetime });

  function value([key, stored]: [string, string]) {
    if (isSecret && !revealed.has(key)) return <span class="muted">Hidden</span>;
    const isEncoded = isSecret || Object.hasOwn(object().binaryData ?? {}, key);
    return isEncoded ? <Decoded name={key} base64={stored} /> : <Snippet label={key} text={stored} />;
  }

  function toggle([key]: [string, string]) {
    const label = revealed.has(key) ? "Hide" : "Reveal";
    return (
      <Button variant="quiet" aria-label={`${label} ${key}`} onclick={() => revealed.delete(key) || revealed.add(key)}>
        {label}
      </Button>
    );
  }

  return () => (
    <Card title="Data">
      <Table
        rows={Object.entries({ ...object().data, ...object().binaryData })}
        rowKey={([key]) => key}
        columns={{ Key: ([key]) => <code>{key}</code>, Value: value }}
        actions={isSecret ? toggle : undefined}
        empty="No keys."
      />
    </Card>
  );
}

function Decoded({ name, base64 }: { name: string; base64: string }) {
  const bytes = Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
  try {
    return <Snippet label={name} text={new TextDecoder("utf-8", { fatal: true }).decode(bytes)} />;
  } catch {
    return `Binary data, ${plural(bytes.length, "byte")}`;
  }
}
