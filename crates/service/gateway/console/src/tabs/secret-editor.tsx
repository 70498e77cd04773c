// The dialog that creates a secret, or adds a version to one.

import { type SecretName, type SecretValues, secrets } from "../api/secrets";
import { h } from "../core/dom";
import { formatBytes } from "../core/format";
import { Button, Checkbox, Field, IconButton, VERBATIM, bind } from "../ui/controls";
import { openDialog } from "../ui/dialog";

export interface Entry {
  key: string;
  value: string;
  /** Whether `value` is base64. The editor keeps such a value unchanged. */
  binary: boolean;
}

export function toEntries({ data, binaryData }: SecretValues): Entry[] {
  const convert = (values: Record<string, string>, binary: boolean) =>
    Object.entries(values).map(([key, value]) => ({ key, value, binary }));
  return [...convert(data, false), ...convert(binaryData, true)].toSorted((a, b) => a.key.localeCompare(b.key));
}

export function describeBinary(base64: string): string {
  return `Binary data, ${formatBytes(atob(base64).length)}`;
}

function toValues(entries: Entry[]): SecretValues {
  const keys = entries.map(({ key }) => key.trim());
  const repeated = keys.find((key, index) => keys.indexOf(key) !== index);
  if (repeated !== undefined) throw new Error(`The key "${repeated}" appears more than once.`);
  const select = (binary: boolean) =>
    Object.fromEntries(entries.filter((entry) => entry.binary === binary).map(({ key, value }) => [key.trim(), value]));
  return { data: select(false), binaryData: select(true) };
}

interface EditorOptions {
  name: SecretName;
  /** The newest version, or 0 for a new secret, whose path the user enters. */
  version: number;
  /** The values to start from. */
  values?: SecretValues;
  onSaved: (path: string) => unknown;
}

export function openSecretEditor({ name, version, values, onSaved }: EditorOptions): void {
  let nextId = 0;
  const newRow = (entry: Entry = { key: "", value: "", binary: false }) => ({ ...entry, id: nextId++ });
  let rows = values ? toEntries(values).map((entry) => newRow(entry)) : [newRow()];
  const form = { path: name.path, showValues: false };

  const renderRow = (row: (typeof rows)[number], index: number) => (
    <div key={row.id} class="secret-entry">
      <input aria-label={`Key ${index + 1}`} placeholder="Key" required {...VERBATIM} {...bind(row, "key")} />
      {row.binary ? (
        <p class="hint">{describeBinary(row.value)}</p>
      ) : (
        <textarea
          aria-label={`Value ${index + 1}`}
          placeholder="Value"
          rows="1"
          class={form.showValues ? "" : "masked"}
          {...VERBATIM}
          {...bind(row, "value")}
        />
      )}
      <IconButton
        icon="close"
        label={`Remove key ${index + 1}`}
        onclick={() => (rows = rows.filter((other) => other !== row))}
      />
    </div>
  );

  openDialog({
    title: version === 0 ? "New secret" : `New version of ${name.path}`,
    description:
      version === 0
        ? "A secret has one or more keys, each with a value."
        : `These keys and values become version ${version + 1}. Earlier versions stay in the history.`,
    fields: () => [
      version === 0 && (
        <Field id="secret-path" label="Path" placeholder="apps/web/database" required {...bind(form, "path")} />
      ),
      <div class="stack tight">{rows.map(renderRow)}</div>,
      <div class="row spread">
        <Button icon="plus" onclick={() => rows.push(newRow())}>
          Add key
        </Button>
        <Checkbox state={form} name="showValues">
          Show values
        </Checkbox>
      </div>,
    ],
    submitLabel: version === 0 ? "Create secret" : "Save version",
    submit: async () => {
      const path = form.path.trim();
      await secrets.put({ ...name, path }, toValues(rows), version);
      await onSaved(path);
    },
  });
}
