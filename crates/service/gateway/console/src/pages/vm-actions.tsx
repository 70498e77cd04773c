// The status badge of a rented VM, and the dialogs that rent, extend and release one.

import { type Vm, vms } from "../api/vms";
import { Fragment, h } from "../core/dom";
import { formatBytes, plural, toWords } from "../core/format";
import type { Poller } from "../core/poller";
import { vmLink } from "../core/router";
import type { Status } from "../kubernetes/status";
import { Checkbox, Field, Select, bind, focusOnCreate } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Badge } from "../ui/display";

const LIFETIME_HOURS = { "1 hour": 1, "8 hours": 8, "1 day": 24, "7 days": 168, "Until the contract ends": undefined };
type Lifetime = keyof typeof LIFETIME_HOURS;

function expiry(lifetime: Lifetime): string | undefined {
  const hours = LIFETIME_HOURS[lifetime];
  return hours === undefined ? undefined : new Date(Date.now() + hours * 3_600_000).toISOString();
}

function LifetimeSelect({ form }: { form: { lifetime: Lifetime } }) {
  const options = Object.keys(LIFETIME_HOURS) as Lifetime[];
  return (
    <Select label="Lifetime" options={options} value={form.lifetime} onChange={(value) => (form.lifetime = value)} />
  );
}

export function vmStatus({ phase, end }: Vm): Status {
  if (phase !== "Ended") return { label: phase, tone: phase === "Ready" ? "good" : "warning" };
  if (end?.expired || end?.termination === "expired") return { label: "Expired", tone: "neutral" };
  if (!end || end.outcome === "complete") return { label: "Released", tone: "neutral" };
  if (end.termination === "guest_poweroff") return { label: "Powered off", tone: "neutral" };
  return { label: toWords(end.outcome), tone: "bad" };
}

export function VmBadge({ vm }: { vm: Vm }) {
  return <Badge {...vmStatus(vm)} />;
}

export function formatSize({ cpus, memoryMib, diskMib }: Vm): string {
  return `${plural(cpus, "CPU")}, ${formatBytes(memoryMib * 2 ** 20)} memory, ${formatBytes(diskMib * 2 ** 20)} disk`;
}

export function openRentDialog(list: Poller<Vm[]>): void {
  const lifetime = "1 hour" as Lifetime;
  const form = { name: "", cpus: "1", memory: "1G", disk: "10G", key: "", port: "", terminal: true, lifetime };
  openDialog({
    title: "Rent a VM",
    description:
      "Its size, SSH key and port are published in your repository. The host's operator can read its disk and memory.",
    submitLabel: "Rent VM",
    fields: () => (
      <>
        <Field
          id="vm-name"
          label="Name"
          placeholder="Lowercase letters, digits and hyphens"
          required
          afterRender={focusOnCreate}
          {...bind(form, "name")}
        />
        <div class="vm-size">
          <Field id="vm-cpus" label="CPUs" type="number" min="1" required {...bind(form, "cpus")} />
          <Field id="vm-memory" label="Memory" required {...bind(form, "memory")} />
          <Field id="vm-disk" label="Disk" required {...bind(form, "disk")} />
        </div>
        <Field id="vm-key" label="SSH public key for root" placeholder="Optional" {...bind(form, "key")} />
        <Field
          id="vm-port"
          label="HTTP port to publish"
          placeholder="Optional"
          type="number"
          min="1"
          {...bind(form, "port")}
        />
        <LifetimeSelect form={form} />
        <Checkbox state={form} name="terminal">
          Serve a terminal to the browser
        </Checkbox>
      </>
    ),
    submit: async () => {
      const name = form.name.trim();
      await vms.request({
        name,
        cpus: Number(form.cpus),
        memory: form.memory.trim(),
        disk: form.disk.trim(),
        expiresAt: expiry(form.lifetime),
        terminal: form.terminal,
        authorizedKeys: [form.key.trim()].filter(Boolean),
        tunnels: form.port ? [{ tag: "web", port: Number(form.port) }] : [],
      });
      await list.refresh();
      location.hash = vmLink(name);
    },
  });
}

export function openLifetimeDialog(list: Poller<Vm[]>, vm: Vm): void {
  const form = { lifetime: "1 hour" as Lifetime };
  openDialog({
    title: `Change the lifetime of ${vm.name}`,
    description: "The new lifetime starts now. When it ends, the VM is released.",
    submitLabel: "Change lifetime",
    fields: () => <LifetimeSelect form={form} />,
    submit: async () => {
      await vms.renew(vm, expiry(form.lifetime));
      await list.refresh();
    },
  });
}

export function openReleaseDialog(list: Poller<Vm[]>, vm: Vm): void {
  openDialog({
    title: `Release ${vm.name}?`,
    description: "The VM stops and its disk is deleted. This cannot be undone.",
    submitLabel: "Release VM",
    destructive: true,
    submit: async () => {
      await vms.release(vm);
      await list.refresh();
    },
  });
}
