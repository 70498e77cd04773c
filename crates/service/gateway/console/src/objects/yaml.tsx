// The YAML view of an object: the editor, the diff before saving, and conflicts with concurrent changes.

import type * as Editor from "/assets/editor.js";
import { needsRole } from "../api/roles";
import { Action } from "../core/action";
import { type View, h, redraw } from "../core/dom";
import { loadBundle } from "../core/lazy";
import { Edit, type Stage } from "../editor/edit";
import type { Json } from "../editor/merge";
import { kindId } from "../kubernetes/resources";
import { Button } from "../ui/controls";
import { Card, Empty, ErrorNotice, Notice, whenLoaded } from "../ui/display";
import { Table } from "../ui/table";
import { toast } from "../ui/toast";
import type { Target } from "./target";

type StageNamed<Name> = Extract<Stage, { name: Name }>;

export function createYamlView(lifetime: AbortSignal, target: Target): View {
  const bundle = loadBundle(lifetime, "editor", () => import("/assets/editor.js"));
  const isSecret = kindId(target.resource) === "Secret";
  let isHidden = isSecret;
  let editor: View | undefined;
  const hide = () => {
    isHidden = isSecret;
    redraw();
  };
  document.addEventListener("visibilitychange", hide, { signal: lifetime });
  window.addEventListener("hashchange", hide, { signal: lifetime });

  return () => {
    if (!isHidden) return whenLoaded(bundle, (module) => (editor ??= createEditor(lifetime, target, module))());
    return (
      <div class="card">
        <Empty
          icon="key"
          title="The YAML is hidden"
          action={<Button onclick={() => (isHidden = false)}>Reveal</Button>}
        >
          It contains the Secret's values.
        </Empty>
      </div>
    );
  };
}

function createEditor(lifetime: AbortSignal, target: Target, module: typeof Editor): View {
  const edit = new Edit(target, module);
  const action = new Action();
  const canUpdate = target.resource.verbs.includes("update");
  let mounted: Editor.MountedView | undefined;
  lifetime.addEventListener("abort", () => mounted?.destroy());
  window.addEventListener("hashchange", () => edit.isModified || edit.reset(), { signal: lifetime });

  const mounting = (mount: (host: HTMLElement) => Editor.MountedView) => (host: HTMLElement, created: boolean) => {
    if (!created) return;
    mounted?.destroy();
    mounted = mount(host);
  };

  function setText(text: string) {
    edit.setText(text);
    redraw();
  }

  function discard() {
    action.error = undefined;
    edit.reset();
  }

  function backToEditor() {
    action.error = undefined;
    edit.stage = { name: "editing" };
  }

  const save = () =>
    action.run(async () => {
      if (await edit.save()) toast("Changes saved.");
    });

  const editing = () => (
    <Card
      title="YAML"
      description={canUpdate ? "Nothing is saved until you have reviewed the changes." : "This kind is read-only."}
      actions={<Button onclick={discard}>{edit.isModified ? "Discard" : "Reload"}</Button>}
    >
      <div
        key={edit.textVersion}
        class="code-view"
        afterRender={mounting((host) => module.mountEditor({ host, label: "Object YAML", text: edit.text }, setText))}
      />
      <ErrorNotice error={action.error} />
      {canUpdate && (
        <footer class="end">
          <Button
            variant="primary"
            busy={action.busy}
            aria-disabled={action.busy || !edit.isModified}
            onclick={() => edit.isModified && action.run(() => edit.review())}
            {...needsRole("edit", target.cluster)}
          >
            Review changes
          </Button>
        </footer>
      )}
    </Card>
  );

  const review = ({ before, after, isMerged }: StageNamed<"review">) => (
    <Card title="Review changes" description="The server accepted this result in a dry run.">
      {isMerged && <Notice tone="neutral">Other fields have changed since you began. Those changes are kept.</Notice>}
      <div
        key="diff"
        class="code-view"
        afterRender={mounting((host) => module.mountDiff({ host, label: "Changes", text: after }, before))}
      />
      <ErrorNotice error={action.error} />
      <footer class="end">
        <Button onclick={backToEditor}>Keep editing</Button>
        <Button variant="primary" busy={action.busy} onclick={save}>
          Save changes
        </Button>
      </footer>
    </Card>
  );

  const value = (json: Json | undefined) =>
    json === undefined ? <span class="muted">Not set</span> : <code class="block">{module.toYaml(json)}</code>;

  function conflict({ latest, conflicts }: StageNamed<"conflict">) {
    const keepMine = () =>
      action.run(async () => {
        await edit.resolve(latest, "mine");
        await edit.review();
      });
    return (
      <Card title="Conflicting changes">
        <Notice tone="bad">These fields were changed on the server while you edited them. Nothing was saved.</Notice>
        <Table
          rows={conflicts}
          columns={{
            Field: ({ path }) => <code>{path}</code>,
            "When you began": ({ base }) => value(base),
            "On the server": ({ theirs }) => value(theirs),
            Yours: ({ mine }) => value(mine),
          }}
        />
        <ErrorNotice error={action.error} />
        <footer class="end">
          <Button onclick={() => action.run(() => edit.resolve(latest, "theirs"))}>Use the server's values</Button>
          <Button onclick={keepMine}>Use my values</Button>
        </footer>
      </Card>
    );
  }

  // The button that changes the stage disappears with it.
  let shownStage = edit.stage.name;
  function focusNewStage(element: HTMLElement) {
    if (shownStage !== edit.stage.name) element.focus({ preventScroll: true });
    shownStage = edit.stage.name;
  }

  return () => {
    const { stage } = edit;
    return (
      <div key={stage.name} class="edit-stage" tabindex="-1" afterRender={focusNewStage}>
        {stage.name === "editing" && editing()}
        {stage.name === "review" && review(stage)}
        {stage.name === "conflict" && conflict(stage)}
      </div>
    );
  };
}
