// The cards that show and change an app's variables, domains and volumes. Each change is a new release.

import { type AppDetails, type DeployInput, withoutDigest } from "../api/deploy";
import { needsRole } from "../api/roles";
import { type Attributes, Fragment, h } from "../core/dom";
import { parseVolume } from "../pages/deploy-input";
import { Button, Checkbox, Field, IconButton, TextArea, bind } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Card } from "../ui/display";
import { Table } from "../ui/table";

export interface Editor {
  app: AppDetails;
  /** Deploys the app with these settings. The others stay as they are. */
  change: (settings: Partial<DeployInput>) => Promise<void>;
}

const REPLACES_PODS = "The app's Pods are replaced.";

export function openImageDialog({ app, change }: Editor): void {
  const form = { image: withoutDigest(app.image) };
  openDialog({
    title: "Change the image",
    description: `${REPLACES_PODS} A tag of your registry stands for the image that it has now.`,
    fields: () => <Field id="app-image" label="Image" required {...bind(form, "image")} />,
    submitLabel: "Deploy",
    submit: () => change({ image: form.image.trim() }),
  });
}

function EditButton({ editor, ...attributes }: Attributes & { editor: Editor }) {
  return <Button {...attributes} {...needsRole("edit", editor.app.cluster)} />;
}

function RemoveButton({ editor, item, effect }: { editor: Editor; item: string; effect: string }) {
  const confirm = () =>
    openDialog({
      title: `Remove ${item}?`,
      description: `${REPLACES_PODS} ${effect}`,
      submitLabel: "Remove",
      destructive: true,
      submit: () => editor.change({ unset: [item] }),
    });
  const permission = needsRole("edit", editor.app.cluster);
  return <IconButton icon="trash" label={`Remove ${item}`} onclick={confirm} {...permission} />;
}

function openVariableDialog({ app, change }: Editor, name = ""): void {
  const isSecret = app.secrets.includes(name);
  const form = { name, value: name && !isSecret ? (app.env[name] ?? "") : "" };
  const options = { isSecret };
  openDialog({
    title: name ? `Change ${name}` : "Add a variable",
    description: REPLACES_PODS,
    fields: () => (
      <>
        {!name && <Field id="variable-name" label="Name" required {...bind(form, "name")} />}
        <TextArea
          id="variable-value"
          label="Value"
          hint={isSecret ? "This replaces the present value, which is not shown." : "Used as it is typed."}
          class={options.isSecret && "masked"}
          {...bind(form, "value")}
        />
        <Checkbox state={options} name="isSecret">
          Store the value in a Secret
        </Checkbox>
      </>
    ),
    submitLabel: "Deploy",
    submit: () => change({ [options.isSecret ? "secrets" : "env"]: { [form.name.trim()]: form.value } }),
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

function openDomainDialog({ change }: Editor): void {
  const form = { domain: "" };
  openDialog({
    title: "Add a domain",
    description: `${REPLACES_PODS} The rollout then shows the DNS records that the domain needs.`,
    fields: () => <Field id="app-domain" label="Domain" placeholder="shop.example.com" required {...bind(form, "domain")} />,
    submitLabel: "Deploy",
    submit: () => change({ domains: [form.domain] }),
  });
}

function openShortNameDialog({ app, change }: Editor): void {
  const form = { label: app.shortName ?? "" };
  openDialog({
    title: "Choose a short name",
    description: `${REPLACES_PODS} A former short name stops working.`,
    fields: () => (
      <Field
        id="app-short-name"
        label="Short name"
        hint="The first label of the URL. Leave it empty to release the name."
        {...bind(form, "label")}
      />
    ),
    submitLabel: "Deploy",
    submit: () => change({ shortName: form.label.trim() }),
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

function openVolumeDialog({ change }: Editor): void {
  const form = { volume: "" };
  openDialog({
    title: "Add or expand a volume",
    description: "An app with a volume is down while its Pods are replaced.",
    fields: () => (
      <Field
        id="app-volume"
        label="Path and size"
        hint="Such as /data or /data:2Gi. A new volume starts with the image's files."
        required
        {...bind(form, "volume")}
      />
    ),
    submitLabel: "Deploy",
    submit: () => change({ volumes: [parseVolume(form.volume)] }),
  });
}

export function VolumesCard({ editor }: { editor: Editor }) {
  const addButton = (
    <EditButton editor={editor} onclick={() => openVolumeDialog(editor)}>
      Add or expand
    </EditButton>
  );
  return (
    <Card title="Volumes" actions={addButton}>
      <Table
        rows={Object.entries(editor.app.volumes)}
        rowKey={([path]) => path}
        columns={{ Path: ([path]) => <code>{path}</code>, Claim: ([, claim]) => claim }}
        actions={([path]) => (
          <RemoveButton editor={editor} item={path} effect="The volume keeps its data, and can be mounted again." />
        )}
        empty="No volumes. The app's files are lost when its Pod is replaced."
      />
    </Card>
  );
}
