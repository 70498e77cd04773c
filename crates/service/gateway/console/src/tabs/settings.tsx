// The Settings tab: scaling, sleep, node size, storage and deletion.

import { type SettingValue, type Settings, gateway } from "../api/gateway";
import { needsRole } from "../api/roles";
import { Action } from "../core/action";
import { Fragment, type View, h } from "../core/dom";
import { openDeleteDialog } from "../pages/cluster-actions";
import { openExportDialog, openForkDialog } from "../pages/cluster-copies";
import { Button, Field, Form, Select, TextArea, inputValue } from "../ui/controls";
import { Card, ErrorNotice } from "../ui/display";
import { toast } from "../ui/toast";
import type { Tab, TabContext } from "./tab";

interface Editable {
  path: [section: keyof Settings, field: string];
  /** Converts the control's text to the field's value. Defaults to `Number`. */
  parse?: (text: string) => SettingValue;
}

interface Setting extends Editable {
  label: string;
  hint: string;
}

const SCALING: Setting[] = [
  { path: ["nodes", "max"], label: "Maximum nodes", hint: "Your account's node limit also applies." },
  { path: ["nodes", "podsPerNode"], label: "Pods per node", hint: "Another node starts above this number." },
  { path: ["nodes", "holdSeconds"], label: "Idle time (seconds)", hint: "How long an unneeded node is kept." },
];

const SLEEP: Setting[] = [
  {
    path: ["sleep", "afterSeconds"],
    label: "Sleep after (seconds)",
    hint: "The time without traffic or Jobs.",
  },
];

const toList = (text: string) => text.split("\n").flatMap((line) => line.trim() || []);

const SLEEP_MODE: Editable = { path: ["sleep", "mode"], parse: String };
const DISCARD_EMPTY_DIRS: Editable = { path: ["sleep", "discardEmptyDirs"], parse: (text) => text === "true" };

const WAKE_ON_WRITES: Editable = { path: ["sleep", "wakeOnWrites"], parse: (text) => text === "true" };
const WAKE_SCHEDULE: Editable = { path: ["sleep", "wakeSchedule"], parse: String };

const EXEMPTIONS: (Editable & { label: string; hint: string })[] = [
  {
    path: ["sleep", "exemptPaths"],
    parse: (text) => [text],
    label: "Exempt paths",
    hint: "A list, such as /healthz, /robots.txt. Their requests neither wake the cluster nor keep it awake.",
  },
  {
    path: ["sleep", "exemptUserAgents"],
    parse: toList,
    label: "Exempt user agents",
    hint: "One on each line, such as UptimeRobot. Matches any part of the header.",
  },
];

const NODE_SIZE: Setting[] = [
  { path: ["nodes", "cpus"], label: "CPUs", hint: "Virtual CPUs of each node." },
  { path: ["nodes", "memoryMiB"], label: "Memory (MiB)", hint: "At least 128 MiB." },
  { path: ["nodes", "diskMiB"], label: "Disk (MiB)", hint: "At least 256 MiB." },
];

const STORAGE: Setting[] = [
  { path: ["storage", "limitMiB"], label: "Volume limit (MiB)", hint: "The total size of persistent volumes." },
];

export const settingsTab: Tab = { id: "settings", title: "Settings", availableWhenStopped: true, create };

function create({ account, name, cluster }: TabContext): View {
  // Only edited fields are saved, which preserves concurrent changes to the others.
  const edits = new Map<Editable, string>();
  const action = new Action();

  async function save() {
    const submitted = [...edits];
    if (submitted.length === 0) return;
    const patch: Settings = {};
    for (const [setting, text] of submitted) {
      const [section, field] = setting.path;
      const { parse = Number } = setting;
      (patch[section] ??= {})[field] = text === "" ? null : parse(text);
    }
    await gateway.updateCluster(name, patch);
    await account.refresh();
    for (const [setting, text] of submitted) {
      if (edits.get(setting) === text) edits.delete(setting);
    }
    toast("Settings saved.");
  }

  function textOf(setting: Editable): string {
    const [section, field] = setting.path;
    const saved = cluster().spec?.[section]?.[field] ?? "";
    return edits.get(setting) ?? (Array.isArray(saved) ? saved.join("\n") : String(saved));
  }

  const fields = (settings: Setting[], placeholder: string) => (
    <div class="card-body fields">
      {settings.map((setting) => {
        const { path, ...attributes } = setting;
        return (
          <Field
            id={path[1]}
            type="number"
            placeholder={placeholder}
            {...attributes}
            value={textOf(setting)}
            oninput={(event) => edits.set(setting, inputValue(event))}
          />
        );
      })}
    </div>
  );

  return () => (
    <>
      <Form onSubmit={() => action.run(save)}>
        <Card title="Scaling">{fields(SCALING, "Default")}</Card>
        <Card
          title="Sleep"
          description="A sleeping cluster deletes its Pods (stop) or saves them with their memory (suspend). A request wakes it."
          actions={
            <Select
              label="Mode"
              options={["stop", "suspend"]}
              value={textOf(SLEEP_MODE) || "stop"}
              onChange={(mode) => edits.set(SLEEP_MODE, mode)}
            />
          }
        >
          {fields(SLEEP, "Never")}
          <div class="card-body fields">
            {EXEMPTIONS.map((setting) => (
              <TextArea
                id={setting.path[1]}
                label={setting.label}
                hint={setting.hint}
                value={textOf(setting)}
                oninput={(event) => edits.set(setting, inputValue(event))}
              />
            ))}
          </div>
          <div class="card-body">
            <label class="inline-label">
              <input
                type="checkbox"
                checked={textOf(DISCARD_EMPTY_DIRS) === "true"}
                onchange={() => edits.set(DISCARD_EMPTY_DIRS, String(textOf(DISCARD_EMPTY_DIRS) !== "true"))}
              />
              Discard emptyDir volumes
            </label>
            <p class="hint">Otherwise, a Pod with such a volume on disk prevents sleep in the mode stop.</p>
            <label class="inline-label">
              <input
                type="checkbox"
                checked={textOf(WAKE_ON_WRITES) !== "false"}
                onchange={() => edits.set(WAKE_ON_WRITES, String(textOf(WAKE_ON_WRITES) === "false"))}
              />
              Wake for operators
            </label>
            <p class="hint">A write to a custom resource wakes the cluster, and so does a deletion with a finalizer.</p>
          </div>
          <div class="card-body fields">
            <Field
              id="wakeSchedule"
              label="Wake schedule"
              placeholder="None"
              hint="A cron schedule in UTC, such as 0 * * * *, for pollers and queue consumers."
              value={textOf(WAKE_SCHEDULE)}
              oninput={(event) => edits.set(WAKE_SCHEDULE, inputValue(event))}
            />
          </div>
        </Card>
        <Card title="Node size" description="Applies to new nodes. By default, a node is sized to fit its Pods.">
          {fields(NODE_SIZE, "Automatic")}
        </Card>
        <Card title="Storage">{fields(STORAGE, "Default")}</Card>
        <ErrorNotice error={action.error} />
        <div class="row">
          <Button
            type="submit"
            variant="primary"
            busy={action.busy}
            aria-disabled={action.busy || edits.size === 0}
            {...needsRole("admin", name)}
          >
            Save changes
          </Button>
          {edits.size > 0 && <Button onclick={() => edits.clear()}>Discard</Button>}
        </div>
      </Form>
      <Card
        title="Copy this cluster"
        description="A fork is a new cluster with the same objects, vault and volumes. An export saves them as a file."
        actions={[
          <Button icon="copy" onclick={() => openForkDialog(account, name)} {...needsRole("edit")}>
            Fork
          </Button>,
          <Button icon="download" onclick={() => openExportDialog(name)} {...needsRole("admin", name)}>
            Export
          </Button>,
        ]}
      />
      <Card
        title="Delete this cluster"
        description="Deletes its apps, objects, vault, volumes and logs."
        actions={
          <Button variant="danger" onclick={() => openDeleteDialog(account, name)} {...needsRole("admin", name)}>
            Delete cluster
          </Button>
        }
      />
    </>
  );
}
