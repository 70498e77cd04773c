// The form that deploys an image. It has a page of its own, and is the home page of an account without clusters.

import { isPrivate } from "../api/access";
import { type Account, findCluster } from "../api/account";
import { deployImage } from "../api/deploy";
import { canRun, registry } from "../api/registry";
import { needsRoleInAnyCluster } from "../api/roles";
import { Action } from "../core/action";
import { type View, h } from "../core/dom";
import { explainLoadFailure } from "../core/lazy";
import { Poller } from "../core/poller";
import { currentRoute, rolloutLink, setTitle } from "../core/router";
import { type JsonObject, isJsonObject } from "../editor/merge";
import { Button, Field, Form, Suggestions, TextArea, bind } from "../ui/controls";
import { Card, ErrorNotice, Notice } from "../ui/display";
import { Snippet } from "../ui/export";
import { AccessField } from "./access-choice";
import { type DeployForm, EMPTY_FORM, toDeployInput } from "./deploy-input";
import { reportRun } from "./rollout";

const IMAGES_INTERVAL_MS = 30_000;
const MAX_SUGGESTED_IMAGES = 100;

/** The route's query fills in the cluster, and the name of an app to update or the image of a new one. */
export function createDeployPage(lifetime: AbortSignal, account: Account): View {
  const { query } = currentRoute();
  const name = query.get("name") ?? "";
  // An image in the link of an update would undo any release that is newer than the link.
  const image = name ? "" : (query.get("image") ?? "");
  const form = createDeployForm(lifetime, account, { image, name, cluster: query.get("cluster") ?? "" });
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

export function createDeployForm(lifetime: AbortSignal, account: Account, initial: Partial<DeployForm> = {}): View {
  const form = { ...EMPTY_FORM, ...initial };
  const isUpdate = Boolean(initial.name);
  const images = new Poller(lifetime, registry.listImages, IMAGES_INTERVAL_MS);
  const action = new Action();
  let preview: { input: string; manifests: string } | undefined;

  async function deploy() {
    const deployed = await deployImage(toDeployInput(form));
    reportRun(deployed);
    location.hash = rolloutLink(deployed);
    await account.refresh();
  }

  async function showManifests() {
    const input = JSON.stringify(form);
    const [{ objects }, { toYaml }] = await Promise.all([
      deployImage({ ...toDeployInput(form), dryRun: true }),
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
        title={isUpdate ? `Update ${initial.name} in ${initial.cluster || initial.name}` : "Deploy an image"}
        description={
          isUpdate
            ? "Empty fields keep their present settings. Variables, volumes and domains are added to the present ones."
            : "Runs a container image and serves its port at a URL. A new cluster sleeps while it has no requests."
        }
      >
        <div class="card-body fields">
          <Field
            label="Image"
            hint="A public image, or one in your registry."
            placeholder={isUpdate ? "The image that serves now" : "nginx:alpine"}
            list="deploy-images"
            required={!isUpdate}
            {...control("image")}
          />
          <Field
            label="Port"
            hint="The container's port. Optional without a URL, or if an image in your registry exposes one."
            type="number"
            min="1"
            max="65535"
            {...control("port")}
          />
          <Field
            label="App name"
            hint="Defaults to the image's name. An existing app is updated."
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
            hint="Defaults to the app's name. Created if it is missing."
            list="deploy-clusters"
            {...control("cluster")}
          />
          <div class="field">
            <label for="deploy-hasUrl">URL</label>
            <select aria-describedby="deploy-hasUrl-hint" {...control("hasUrl")}>
              <option value="">{isUpdate ? "Keep the present setting" : "A URL, unless it is a database"}</option>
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
        <details class="card-body">
          <summary>More settings</summary>
          <div class="fields">
            <Field
              label="Replicas"
              hint="The number of Pods. A new app has one."
              type="number"
              min="1"
              {...control("replicas")}
            />
            <Field
              label="Memory (MiB)"
              hint="What each Pod reserves, and its limit."
              type="number"
              min="16"
              {...control("memory")}
            />
            <Field
              label="CPUs"
              hint="What each Pod reserves, such as 0.5."
              type="number"
              min="0.001"
              step="any"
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
            <TextArea label="Volumes" hint="One on each line, such as /data or /data:2Gi." {...control("volumes")} />
            <Field label="Domains" hint="Your own host names, separated by commas." {...control("domains")} />
            <TextArea
              label="Command"
              hint="Replaces the entrypoint. One argument on each line."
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
              type="number"
              min="1"
              max="86400"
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
