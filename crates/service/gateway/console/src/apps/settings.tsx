// The cards that show an app's variables, domains and volumes, and the dialogs that edit them.

import { type AppDetails, withoutDigest } from "../api/deploy";
import type { VolumeStatus } from "../api/gateway";
import { needsRole } from "../api/roles";
import { type Attributes, Fragment, h } from "../core/dom";
import { formatBytes } from "../core/format";
import { Button, Checkbox, Field, IconButton, TextArea, bind } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Card, Notice } from "../ui/display";
import { Table } from "../ui/table";
import type { Changes } from "./changes";

export interface Editor {
  app: AppDetails;
  changes: Changes;
}

const NOT_DEPLOYED = "Nothing changes until you deploy.";
const SUBMIT_LABEL = "Add to changes";

export function openImageDialog({ app, changes }: Editor): void {
  const form = { image: withoutDigest(app.image) };
  openDialog({
    title: "Change the image",
    description: `${NOT_DEPLOYED} A tag of your registry stands for the image that it has then.`,
    fields: () => <Field id="app-image" label="Image" required {...bind(form, "image")} />,
    submitLabel: SUBMIT_LABEL,
    submit: () => {
      const image = form.image.trim();
      return changes.add({ subject: "the image", description: `Run the image ${image}`, input: { image } });
    },
  });
}

function EditButton({ editor, ...attributes }: Attributes & { editor: Editor }) {
  return <Button {...attributes} {...needsRole("edit", editor.app.cluster)} />;
}

function RemoveButton({ editor, item, effect }: { editor: Editor; item: string; effect: string }) {
  const confirm = () =>
    openDialog({
      title: `Remove ${item}?`,
      description: `${NOT_DEPLOYED} ${effect}`,
      submitLabel: SUBMIT_LABEL,
      submit: () => editor.changes.add({ subject: item, description: `Remove ${item}`, input: { unset: [item] } }),
    });
  const permission = needsRole("edit", editor.app.cluster);
  return <IconButton icon="trash" label={`Remove ${item}`} onclick={confirm} {...permission} />;
}

function openVariableDialog({ app, changes }: Editor, initialName = ""): void {
  const wasSecret = app.secrets.includes(initialName);
  const form = { name: initialName, value: initialName && !wasSecret ? (app.env[initialName] ?? "") : "" };
  const options = { isSecret: wasSecret, isExposureAccepted: false };
  const exposesSecret = () => !options.isSecret && app.secrets.includes(form.name.trim());

  async function submit() {
    const { value } = form;
    const name = form.name.trim();
    if (wasSecret && value === "") return;
    if (options.isSecret) {
      const input = { secrets: { [name]: value } };
      return changes.add({ subject: name, description: `Set the secret ${name}`, input });
    }
    const exposedSecrets = options.isExposureAccepted ? [name] : [];
    const description = exposesSecret() ? `Replace the secret ${name} with a visible variable` : `Set ${name} to ${value}`;
    return changes.add({ subject: name, description, input: { env: { [name]: value }, form: { exposedSecrets } } });
  }

  openDialog({
    title: initialName ? `Change ${initialName}` : "Add a variable",
    description: NOT_DEPLOYED,
    fields: () => (
      <>
        {!initialName && <Field id="variable-name" label="Name" required {...bind(form, "name")} />}
        <TextArea
          id="variable-value"
          label="Value"
          hint={wasSecret ? "The present value is not shown. Leave this empty to keep it." : "Used as it is typed."}
          class={options.isSecret && "masked"}
          {...bind(form, "value")}
        />
        <Checkbox state={options} name="isSecret">
          Store the value in a Secret
        </Checkbox>
        {exposesSecret() && (
          <>
            <Notice tone="warning">{form.name.trim()} is a secret. All members can read a variable.</Notice>
            <Checkbox state={options} name="isExposureAccepted">
              Replace the secret with a visible variable
            </Checkbox>
          </>
        )}
      </>
    ),
    submitLabel: SUBMIT_LABEL,
    submit,
  });
}

export function VariablesCard({ editor }: { editor: Editor }) {
  const { env, secrets } = editor.app;
  const addButton = (
    <EditButton editor={editor} onclick={() => openVariableDialog(editor)}>
      Add a variable
    </EditButton>
  );
  return (
    <Card title="Variables" actions={addButton}>
      <Table
        rows={[...Object.keys(env), ...secrets].sort()}
        rowKey={(name) => name}
        columns={{
          Name: (name) => <code>{name}</code>,
          Value: (name) => (secrets.includes(name) ? <span class="muted">Secret</span> : <code>{env[name]}</code>),
        }}
        actions={(name) => [
          <EditButton
            editor={editor}
            variant="quiet"
            aria-label={`Change ${name}`}
            onclick={() => openVariableDialog(editor, name)}
          >
            Change
          </EditButton>,
          <RemoveButton editor={editor} item={name} effect="Earlier releases keep their value." />,
        ]}
        empty="No variables."
      />
    </Card>
  );
}

function openDomainDialog({ changes }: Editor): void {
  const form = { domains: "" };
  openDialog({
    title: "Add a domain",
    description: `${NOT_DEPLOYED} The rollout then shows the DNS records that the domain needs.`,
    fields: () => <Field id="app-domain" label="Domain" placeholder="shop.example.com" required {...bind(form, "domains")} />,
    submitLabel: SUBMIT_LABEL,
    submit: () => changes.add({ subject: form.domains, description: `Serve ${form.domains}`, input: { form } }),
  });
}

function openShortNameDialog({ app, changes }: Editor): void {
  const form = { label: app.shortName ?? "" };
  openDialog({
    title: "Choose a short name",
    description: `${NOT_DEPLOYED} A former short name then stops working.`,
    fields: () => (
      <Field
        id="app-short-name"
        label="Short name"
        hint="The first label of the URL. Leave it empty to release the name."
        {...bind(form, "label")}
      />
    ),
    submitLabel: SUBMIT_LABEL,
    submit: () => {
      const shortName = form.label.trim();
      const description = shortName ? `Take the short name ${shortName}` : "Release the short name";
      return changes.add({ subject: "the short name", description, input: { shortName } });
    },
  });
}

export function DomainsCard({ editor }: { editor: Editor }) {
  const { domains, url } = editor.app;
  const ownHost = url && new URL(url).hostname;
  const actions = [
    <EditButton editor={editor} onclick={() => openShortNameDialog(editor)}>
      Short name
    </EditButton>,
    <EditButton editor={editor} onclick={() => openDomainDialog(editor)}>
      Add a domain
    </EditButton>,
  ];
  return (
    <Card title="Domains" actions={actions}>
      <Table
        rows={[...new Set(domains)]}
        rowKey={(host) => host}
        columns={{ Host: (host) => <code>{host}</code> }}
        actions={(host) =>
          host !== ownHost && <RemoveButton editor={editor} item={host} effect="The app is no longer served there." />
        }
        empty="No domains."
      />
    </Card>
  );
}

function openVolumeDialog({ changes }: Editor): void {
  const form = { volumes: "" };
  openDialog({
    title: "Add a volume",
    description: `${NOT_DEPLOYED} An app with a volume is down while its Pods are replaced.`,
    fields: () => (
      <Field
        id="app-volume"
        label="Path and size"
        hint="Such as /data or /data 2Gi. A new volume starts with the image's files."
        required
        {...bind(form, "volumes")}
      />
    ),
    submitLabel: SUBMIT_LABEL,
    submit: () => changes.add({ subject: form.volumes, description: `Mount ${form.volumes}`, input: { form } }),
  });
}

function openExpansionDialog({ changes }: Editor, path: string): void {
  const form = { size: "" };
  openDialog({
    title: `Expand ${path}`,
    description: `${NOT_DEPLOYED} A volume with a stated size no longer grows by itself, and none can shrink.`,
    fields: () => <Field id="app-volume-size" label="New size" hint="Such as 2Gi." required {...bind(form, "size")} />,
    submitLabel: SUBMIT_LABEL,
    submit: () => {
      const input = { form: { volumes: `${path}:${form.size}` } };
      return changes.add({ subject: path, description: `Expand ${path} to ${form.size}`, input });
    },
  });
}

/** `statuses` are those of the app's namespace. */
export function VolumesCard({ editor, statuses }: { editor: Editor; statuses: VolumeStatus[] }) {
  const addButton = (
    <EditButton editor={editor} onclick={() => openVolumeDialog(editor)}>
      Add a volume
    </EditButton>
  );
  function describeSize(claim: string) {
    const status = statuses.find((volume) => volume.claim === claim);
    if (!status) return "–";
    const use = status.usedPercent !== undefined && <p class="hint">{status.usedPercent}% used</p>;
    return [formatBytes(status.capacityBytes), status.grows && ", grows", use];
  }
  return (
    <Card title="Volumes" actions={addButton}>
      <Table
        rows={Object.entries(editor.app.volumes)}
        rowKey={([path]) => path}
        columns={{
          Path: ([path, claim]) => [<code>{path}</code>, <p class="hint">{claim}</p>],
          Size: ([, claim]) => describeSize(claim),
        }}
        actions={([path]) => [
          <EditButton
            editor={editor}
            variant="quiet"
            aria-label={`Expand ${path}`}
            onclick={() => openExpansionDialog(editor, path)}
          >
            Expand
          </EditButton>,
          <RemoveButton
            editor={editor}
            item={path}
            effect="The volume then keeps its data, still counts against your storage limit, and can be mounted again."
          />,
        ]}
        empty="No volumes. The app's files are lost when its Pod is replaced."
      />
    </Card>
  );
}
