// The form that deploys an image. It has a page of its own, and is the home page of an account without clusters.

import { isPrivate } from "../api/access";
import { type Account, findCluster } from "../api/account";
import { type AppDetails, type AppId, type DeployInput, apps, deployImage } from "../api/deploy";
import type { AccessMode } from "../api/gateway";
import { canRun, registry } from "../api/registry";
import { needsRoleInAnyCluster } from "../api/roles";
import { commandLine } from "../apps/container";
import { Action } from "../core/action";
import { type View, h } from "../core/dom";
import { explainLoadFailure } from "../core/lazy";
import { Poller } from "../core/poller";
import { currentRoute, rolloutLink, setTitle } from "../core/router";
import { type JsonObject, isJsonObject } from "../editor/merge";
import { Button, Field, Form, Suggestions, TextArea, bind } from "../ui/controls";
import { Card, ErrorNotice, Notice, whenLoaded } from "../ui/display";
import { Snippet } from "../ui/export";
import { AccessField } from "./access-choice";
import { reportRun } from "./rollout";

const IMAGES_INTERVAL_MS = 30_000;
const DETAILS_INTERVAL_MS = 60_000;
const ONE_ROW_CHARS = 30;
const MAX_SUGGESTED_IMAGES = 100;

const EMPTY_FORM = {
  image: "",
  name: "",
  cluster: "",
  hasUrl: "",
  urlAccess: "",
  access: "",
  healthPath: "",
  shortName: "",
  port: "",
  replicas: "",
  memory: "",
  cpu: "",
  timeout: "",
  command: "",
  env: "",
  secrets: "",
  volumes: "",
  domains: "",
  unset: "",
};

type DeployForm = typeof EMPTY_FORM;

function presentSettings(app: AppDetails): Partial<DeployForm> {
  const { container } = app;
  return {
    name: app.name,
    cluster: app.cluster,
    hasUrl: String(!app.internal),
    healthPath: container.healthPath ?? "",
    shortName: app.shortName ?? "",
    port: String(app.port ?? ""),
    replicas: String(app.replicas),
    memory: container.memoryLimit ?? "",
    cpu: container.cpu ?? "",
    command: commandLine(container.command),
  };
}

/** Has only the fields that differ from `present`, so that it undoes no release that is newer than the form. */
function toInput(form: DeployForm, present: DeployForm): DeployInput {
  const edited: Partial<DeployForm> = { ...form };
  for (const key of Object.keys(form) as (keyof DeployForm)[]) {
    if (form[key] === present[key]) edited[key] = undefined;
  }
  const { image, name, cluster, hasUrl, urlAccess, access, healthPath, shortName, ...text } = edited;
  return {
    image: image?.trim(),
    name: (name ?? present.name).trim(),
    cluster: (cluster ?? present.cluster).trim() || undefined,
    hasUrl: hasUrl ? hasUrl === "true" : undefined,
    urlAccess: urlAccess as AccessMode | undefined,
    access: access as AccessMode | undefined,
    healthPath: healthPath?.trim(),
    shortName: shortName?.trim(),
    form: text,
  };
}

/** The route's query fills in the cluster, and the name of an app to update or the image of a new one. */
export function createDeployPage(lifetime: AbortSignal, account: Account): View {
  const { query } = currentRoute();
  const name = query.get("name");
  const cluster = query.get("cluster") ?? "";
  const form = name
    ? createUpdateForm(lifetime, account, { name, cluster: cluster || name })
    : createDeployForm(lifetime, account, EMPTY_FORM, { image: query.get("image") ?? "", cluster });
  return () => {
    setTitle("Deploy");
    return (
      <div key="deploy" class="stack">
        <h1>Deploy</h1>
        {form()}
      </div>
    );
  };
}

function createUpdateForm(lifetime: AbortSignal, account: Account, id: AppId): View {
  const details = new Poller(lifetime, (signal) => apps.get(id, signal), DETAILS_INTERVAL_MS);
  let form: View | undefined;
  return () =>
    whenLoaded(details, (app) => {
      form ??= createDeployForm(lifetime, account, { ...EMPTY_FORM, ...presentSettings(app) });
      return form();
    });
}

/** `present` has the settings of the app to update, and `suggested` further text with which the form starts. */
export function createDeployForm(
  lifetime: AbortSignal,
  account: Account,
  present = EMPTY_FORM,
  suggested: Partial<DeployForm> = {},
): View {
  const form = { ...present, ...suggested };
  const isUpdate = present.name !== "";
  const images = new Poller(lifetime, registry.listImages, IMAGES_INTERVAL_MS);
  const action = new Action();
  let preview: { input: string; manifests: string } | undefined;

  async function deploy() {
    const deployed = await deployImage(toInput(form, present));
    reportRun(deployed);
    location.hash = rolloutLink(deployed);
    await account.refresh();
  }

  async function showManifests() {
    const input = JSON.stringify(form);
    const [{ objects }, { toYaml }] = await Promise.all([
      deployImage({ ...toInput(form, present), dryRun: true }),
      import("/assets/editor.js").catch(explainLoadFailure("preview")),
    ]);
    preview = { input, manifests: objects.map(hideSecretValues).map(toYaml).join("---\n") };
  }

  /** Without a name, the server derives the cluster from the image. */
  const targetName = () => form.cluster.trim() || form.name.trim();
  function defaultAccessLabel(): string {
    if (!targetName()) return "Public, unless the cluster is already private";
    const target = findCluster(account, targetName());
    if (!target) return "Public, as any new cluster";
    return `Keep the cluster ${isPrivate(target) ? "private" : "public"}`;
  }
  const isPublicRefused = () => form.access === "public" && isPrivate(findCluster(account, targetName()));

  const control = (key: keyof DeployForm) => ({ id: `deploy-${key}`, ...bind(form, key) });
  const imageNames = () => {
    const { registry: host = "", images: pushed = [] } = images.value ?? {};
    const names = pushed.filter(canRun).flatMap(({ repository, tags }) => tags.map((tag) => `${host}/${repository}:${tag}`));
    return names.slice(0, MAX_SUGGESTED_IMAGES);
  };

  return () => (
    <Form onSubmit={() => action.run(deploy)}>
      <Card
        title={isUpdate ? `Update ${present.name} in ${present.cluster}` : "Deploy an image"}
        description={
          isUpdate
            ? "Only the fields that you edit change, and clearing one restores its default. Variables, volumes and domains are added to the present ones."
            : "Runs a container image and serves its port at a URL. A new cluster sleeps while it has no requests."
        }
      >
        <div class="card-body fields">
          <Field
            label="Image"
            hint="A public image, or one in your registry."
            placeholder={isUpdate ? "The present image" : "nginx:alpine"}
            list="deploy-images"
            required={!isUpdate}
            {...control("image")}
          />
          <Field
            label="Port"
            hint="The container's port. Optional without a URL, or if an image in your registry exposes one."
            inputmode="numeric"
            {...control("port")}
          />
          <Field
            label="App name"
            hint={isUpdate ? undefined : "Defaults to the image's name. Enter an existing app's name to update it."}
            readonly={isUpdate}
            {...control("name")}
          />
          <TextArea
            label="Variables"
            hint="NAME=value, as in a .env file. Put a value with $ or # in single quotes."
            {...control("env")}
          />
          <TextArea
            label="Secret variables"
            hint="In the same format. Stored in a Secret."
            class="masked"
            {...control("secrets")}
          />
          <Field
            label="Cluster"
            hint={isUpdate ? undefined : "Defaults to the app's name. Created if it is missing."}
            readonly={isUpdate}
            list="deploy-clusters"
            {...control("cluster")}
          />
          <div class="field">
            <label for="deploy-hasUrl">URL</label>
            <select aria-describedby="deploy-hasUrl-hint" {...control("hasUrl")}>
              {!isUpdate && <option value="">A URL, unless it is a database</option>}
              <option value="true">A URL</option>
              <option value="false">No URL</option>
            </select>
            <p class="hint" id="deploy-hasUrl-hint">
              Without a URL, only the cluster's other apps reach it, by its name.
            </p>
          </div>
          <div class="field">
            <label for="deploy-urlAccess">Visitors of this app</label>
            <select {...control("urlAccess")}>
              <option value="">{isUpdate ? "Keep the present setting" : "Only members, if it joins another app"}</option>
              <option value="private">Only members, share links and header secrets</option>
              <option value="public">All visitors of its cluster</option>
            </select>
          </div>
          <AccessField id="deploy-access" form={form} defaultLabel={defaultAccessLabel()} />
          {isPublicRefused() && (
            <Notice tone="warning">A deployment cannot make this cluster public. Use its Access tab when the release works.</Notice>
          )}
        </div>
        <details class="card-body" open={isUpdate}>
          <summary>More settings</summary>
          <div class="fields">
            <Field
              label="Replicas"
              hint="The number of Pods. A new app has one."
              inputmode="numeric"
              {...control("replicas")}
            />
            <Field
              label="Memory"
              hint="What each Pod reserves, and its limit, such as 512Mi."
              placeholder="No limit"
              {...control("memory")}
            />
            <Field
              label="CPUs"
              hint="What each Pod reserves, such as 0.5."
              {...control("cpu")}
            />
            <Field
              label="Health path"
              hint="A Pod gets traffic only while this path answers."
              placeholder="/healthz"
              {...control("healthPath")}
            />
            <Field
              label="Short name"
              hint="The first label of the URL, directly below this server's domain."
              {...control("shortName")}
            />
            <TextArea label="Volumes" hint="Paths with optional sizes, such as /data 2Gi, /logs." {...control("volumes")} />
            <Field label="Domains" hint="Your own host names, separated by commas." {...control("domains")} />
            <TextArea
              label="Command"
              hint="Replaces the entrypoint. Quote its words as in a shell."
              rows={form.command.length > ONE_ROW_CHARS ? 4 : 1}
              {...control("command")}
            />
            <Field
              label="Remove"
              hint="Variables, volume paths and domains that an update removes."
              {...control("unset")}
            />
            <Field
              label="Timeout (seconds)"
              hint="The release fails unless it works within this time."
              placeholder="600"
              inputmode="numeric"
              {...control("timeout")}
            />
          </div>
        </details>
        <Suggestions id="deploy-images" values={imageNames()} />
        <Suggestions id="deploy-clusters" values={account.value?.clusters.map(({ metadata }) => metadata.name) ?? []} />
        <ErrorNotice error={action.error} />
        <footer class="end">
          <Button
            aria-disabled={action.busy}
            onclick={() => action.run(showManifests)}
            {...needsRoleInAnyCluster("edit")}
          >
            Show manifests
          </Button>
          <Button type="submit" variant="primary" busy={action.busy} {...needsRoleInAnyCluster("edit")}>
            Deploy
          </Button>
        </footer>
      </Card>
      {preview?.input === JSON.stringify(form) && (
        <Card title="Manifests" description="Nothing has been created or changed.">
          <div class="card-body">
            <Snippet label="the manifests" text={preview.manifests} />
          </div>
        </Card>
      )}
    </Form>
  );
}

function hideSecretValues(object: JsonObject): JsonObject {
  if (object.kind !== "Secret") return object;
  const hidden = { ...object };
  for (const field of ["data", "stringData"]) {
    const values = object[field];
    if (isJsonObject(values)) hidden[field] = Object.fromEntries(Object.keys(values).map((key) => [key, "(hidden)"]));
  }
  return hidden;
}
