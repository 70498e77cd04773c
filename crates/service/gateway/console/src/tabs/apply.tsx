// The Apply tab: edits a manifest and applies it with server-side apply.

import { type ApplyResult, gateway } from "../api/gateway";
import { needsRole } from "../api/roles";
import { Action } from "../core/action";
import { Fragment, type View, h } from "../core/dom";
import { plural, withoutCliHints } from "../core/format";
import { clusterLink } from "../core/router";
import { drafts } from "../core/storage";
import { Button, Checkbox, VERBATIM, inputValue } from "../ui/controls";
import { Badge, Card, ErrorNotice } from "../ui/display";
import { Table } from "../ui/table";
import type { Tab, TabContext } from "./tab";

const MAX_FILE_BYTES = 1024 * 1024;

const EXAMPLE = `# Prints the time for a minute. The cluster then scales back to zero.
apiVersion: batch/v1
kind: Job
metadata:
  name: hello
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: hello
          image: busybox:1.37
          command: [sh, -c, "for i in $(seq 60); do date; sleep 1; done"]
`;

interface Report {
  dryRun: boolean;
  results: ApplyResult[];
}

export const applyTab: Tab = { id: "apply", title: "Apply", create };

function create({ name, cluster }: TabContext): View {
  const draftKey = `manifest/${cluster().metadata.uid}`;
  const form = { manifests: drafts.get(draftKey) ?? "", force: false };
  const action = new Action();
  let report: Report | undefined;

  function edit(text: string) {
    form.manifests = text;
    drafts.set(draftKey, text);
  }

  /** Adds YAML documents after the existing ones, so that no input is lost. */
  function append(text: string) {
    edit(form.manifests.trim() ? `${form.manifests.replace(/\n$/, "")}\n---\n${text}` : text);
  }

  async function addFile(input: HTMLInputElement) {
    const file = input.files?.[0];
    input.value = "";
    if (!file) return;
    if (file.size > MAX_FILE_BYTES) throw new Error(`"${file.name}" is larger than 1 MiB. Apply it with kubectl.`);
    append(await file.text());
  }

  function apply({ dryRun }: { dryRun: boolean }) {
    action.run(async () => {
      report = undefined;
      report = { dryRun, ...(await gateway.applyManifests({ cluster: name, dryRun, ...form })) };
    });
  }

  function applyOnShortcut(event: KeyboardEvent) {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) apply({ dryRun: false });
  }

  const sources = (
    <>
      <Button icon="plus" onclick={() => append(EXAMPLE)}>
        Add example
      </Button>
      <Button icon="file" onclick={() => document.getElementById("manifest-file")?.click()}>
        Add file
      </Button>
      <input
        id="manifest-file"
        type="file"
        accept=".yaml,.yml,.json"
        hidden
        onchange={(event) => action.run(() => addFile(event.target as HTMLInputElement))}
      />
    </>
  );

  return () => (
    <>
      <Card
        title="Apply a manifest"
        description="Objects without a namespace go to the default namespace."
        actions={sources}
      >
        <textarea
          class="editor"
          aria-label="Manifest"
          placeholder="Paste YAML documents or JSON"
          wrap="off"
          {...VERBATIM}
          value={form.manifests}
          oninput={(event) => edit(inputValue(event))}
          onkeydown={applyOnShortcut}
        />
        <ErrorNotice error={action.error} />
        <footer>
          <Checkbox state={form} name="force">
            Overwrite conflicting fields
          </Checkbox>
          <div class="row">
            <Button aria-disabled={action.busy} onclick={() => apply({ dryRun: true })} {...needsRole("edit", name)}>
              Dry run
            </Button>
            <Button
              variant="primary"
              title="Ctrl+Enter"
              busy={action.busy}
              onclick={() => apply({ dryRun: false })}
              {...needsRole("edit", name)}
            >
              Apply
            </Button>
          </div>
        </footer>
      </Card>
      <div aria-live="polite">{report && <Results cluster={name} {...report} />}</div>
    </>
  );
}

function Results({ cluster, dryRun, results }: Report & { cluster: string }) {
  const succeeded = results.filter(({ outcome }) => outcome !== "failed").length;
  const count = `${succeeded} of ${plural(results.length, "object")}`;
  return (
    <div afterRender={(element, created) => created && element.scrollIntoView({ block: "nearest" })}>
      <Card
        title="Results"
        description={dryRun ? `${count} passed the dry run. Nothing was changed.` : `Applied ${count}.`}
        actions={
          !dryRun && (
            <a class="button" href={clusterLink(cluster, "workloads")}>
              View workloads
            </a>
          )
        }
      >
        <Table
          rows={results}
          columns={{
            Object: ({ name, error }) => [
              <strong>{name ?? "Unnamed object"}</strong>,
              <p class="explanation bad">{error && withoutCliHints(error)}</p>,
            ],
            Kind: ({ kind }) => kind,
            Namespace: ({ namespace }) => namespace,
            Result: ({ outcome }) =>
              outcome === "failed" ? (
                <Badge label="failed" tone="bad" />
              ) : (
                <Badge label={dryRun ? `would be ${outcome}` : outcome} tone="good" />
              ),
          }}
        />
      </Card>
    </div>
  );
}
