// Collects the edits of an app, and deploys them as one release.

import { type AppId, type DeployInput, deployImage } from "../api/deploy";
import { needsRole } from "../api/roles";
import { Action } from "../core/action";
import { h } from "../core/dom";
import { plural } from "../core/format";
import { reportRun } from "../pages/rollout";
import { Button } from "../ui/controls";
import { Card, ErrorNotice } from "../ui/display";
import { Table } from "../ui/table";

export interface Edit {
  /** Names the setting. A later edit of the same one replaces this. */
  subject: string;
  description: string;
  input: DeployInput;
}

/** The edits of each app outlast its page. They are only in memory, because they can have the values of secrets. */
const editsByApp = new Map<string, Map<string, Edit>>();

window.addEventListener("beforeunload", (event) => {
  if ([...editsByApp.values()].some((edits) => edits.size > 0)) event.preventDefault();
});

function combine(edits: Edit[]): DeployInput {
  const inputs = edits.map(({ input }) => input);
  const forms = inputs.flatMap(({ form }) => form ?? []);
  return {
    ...inputs.reduce((combined, input) => ({ ...combined, ...input }), {}),
    env: Object.fromEntries(inputs.flatMap(({ env = {} }) => Object.entries(env))),
    secrets: Object.fromEntries(inputs.flatMap(({ secrets = {} }) => Object.entries(secrets))),
    unset: inputs.flatMap(({ unset = [] }) => unset),
    form: {
      volumes: forms.flatMap(({ volumes }) => volumes ?? []).join("\n"),
      domains: forms.flatMap(({ domains }) => domains ?? []).join("\n"),
      exposedSecrets: forms.flatMap(({ exposedSecrets = [] }) => exposedSecrets),
    },
  };
}

export class Changes {
  private readonly edits: Map<string, Edit>;
  private readonly action = new Action();

  /** `clusterUid` tells apart the clusters with one name. */
  constructor(
    private readonly app: AppId,
    clusterUid: string,
    private readonly onDeployed: () => Promise<unknown>,
  ) {
    const key = `${clusterUid}/${app.name}`;
    this.edits = editsByApp.get(key) ?? new Map<string, Edit>();
    editsByApp.set(key, this.edits);
  }

  /** Adds an edit, if the server accepts it together with the others in a dry run. */
  async add(edit: Edit): Promise<void> {
    const others = [...this.edits.values()].filter(({ subject }) => subject !== edit.subject);
    await deployImage({ ...this.app, ...combine([...others, edit]), dryRun: true });
    this.edits.set(edit.subject, edit);
    this.action.error = undefined;
  }

  remove(subject: string): void {
    this.edits.delete(subject);
    this.action.error = undefined;
  }

  discard(): void {
    this.edits.clear();
  }

  private async deploy(): Promise<void> {
    const submitted = [...this.edits.values()];
    reportRun(await deployImage({ ...this.app, ...combine(submitted) }));
    // The user may have made further edits during the request.
    for (const edit of submitted) {
      if (this.edits.get(edit.subject) === edit) this.edits.delete(edit.subject);
    }
    await this.onDeployed();
  }

  /** Renders nothing without edits. */
  render(hasVolumes: boolean) {
    if (this.edits.size === 0) return undefined;
    const effect = hasVolumes ? "The app is down while a release replaces its Pods." : "A release replaces the app's Pods.";
    const actions = [
      <Button onclick={() => this.discard()}>Discard</Button>,
      <Button
        variant="primary"
        busy={this.action.busy}
        onclick={() => this.action.run(() => this.deploy())}
        {...needsRole("edit", this.app.cluster)}
      >
        Deploy {plural(this.edits.size, "change")}
      </Button>,
    ];
    return (
      <div key="changes" class="app-changes">
        <Card title="Changes to deploy" description={`They are deployed together. ${effect}`} actions={actions}>
          <ErrorNotice error={this.action.error} />
          <Table
            rows={[...this.edits.values()]}
            rowKey={({ subject }) => subject}
            columns={{ Change: ({ description }) => description }}
            actions={({ subject }) => (
              <Button variant="quiet" aria-label={`Undo the change of ${subject}`} onclick={() => this.remove(subject)}>
                Undo
              </Button>
            )}
          />
        </Card>
      </div>
    );
  }
}
