// The SSH page: the account's public keys, and how to reach the gateway that rents a VM for each SSH session.

import type { Session } from "../api/gateway";
import { type SshEndpoint, type SshKey, addKey, deleteKey, listKeys } from "../api/ssh";
import { Fragment, type View, h } from "../core/dom";
import { Poller } from "../core/poller";
import { setTitle } from "../core/router";
import { Button, Field, IconButton, bind } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Card, Empty, whenLoaded } from "../ui/display";
import { Snippet } from "../ui/export";
import { Table } from "../ui/table";
import { toast } from "../ui/toast";

const DEFAULT_PORT = 22;
/** Each poll makes the gateway read from the account's own server. */
const POLL_INTERVAL_MS = 30_000;
/** The start of an OpenSSH, PEM or PuTTY private key. */
const PRIVATE_KEY = /PRIVATE KEY|PuTTY-User-Key-File/;

export function createSshPage(lifetime: AbortSignal, session: Session, endpoint: SshEndpoint): View {
  const list = new Poller(lifetime, listKeys, POLL_INTERVAL_MS);
  const { host, port, hostKey, fingerprint } = endpoint;
  const destination = `${port === DEFAULT_PORT ? "" : `-p ${port} `}${session.handle ?? session.did}@${host}`;

  function openAddDialog() {
    const form = { publicKey: "", name: "" };
    openDialog({
      title: "Add an SSH key",
      description: "The key can rent VMs in your name. It is published in your repository, with its name.",
      fields: () => (
        <>
          <Field
            id="ssh-public-key"
            label="Public key"
            hint="The content of a file such as ~/.ssh/id_ed25519.pub"
            placeholder="ssh-ed25519 AAAA…"
            required
            {...bind(form, "publicKey")}
          />
          <Field id="ssh-key-name" label="Name" hint="Defaults to the key's comment" {...bind(form, "name")} />
        </>
      ),
      submitLabel: "Add key",
      submit: async () => {
        if (PRIVATE_KEY.test(form.publicKey)) {
          throw new Error("This is a private key, and it was not sent. Use the file that ends in .pub.");
        }
        await addKey(form.publicKey, form.name);
        await list.refresh();
        toast("Key added.");
      },
    });
  }

  const confirmDelete = (key: SshKey) =>
    openDialog({
      title: "Delete this key?",
      description: "It can no longer log in. To also end its running sessions, choose Sign out everywhere.",
      fields: () => <code>{key.fingerprint}</code>,
      submitLabel: "Delete key",
      destructive: true,
      submit: async () => {
        await deleteKey(key.rkey);
        await list.refresh();
        toast("Key deleted.");
      },
    });

  return () => {
    setTitle("SSH");
    return (
      <div key="ssh" class="stack">
        <header class="row spread">
          <h1>SSH</h1>
          <Button variant="primary" icon="plus" onclick={openAddDialog}>
            New key
          </Button>
        </header>
        <Card title="Keys" description="Your keys keep working after you sign out of this browser">
          {whenLoaded(list, ({ keys }) => (
            <Table
              rows={keys}
              rowKey={({ rkey }) => rkey}
              columns={{
                Name: ({ name }) => name || "–",
                Type: ({ keyId }) => keyId.split(" ")[0],
                Fingerprint: (key) => <code>{key.fingerprint}</code>,
              }}
              actions={(key) => (
                <IconButton icon="trash" label={`Delete ${key.name || key.rkey}`} onclick={() => confirmDelete(key)} />
              )}
              empty={
                <Empty icon="key" title="No SSH keys yet">
                  Add a public key, and each SSH session gets a VM of its own.
                </Empty>
              }
            />
          ))}
        </Card>
        <Card title="Connect">
          <div class="card-body stack tight">
            <p class="hint">Open a shell in a new VM, which is released when you exit</p>
            <Snippet label="the SSH command" text={`ssh ${destination}`} />
            <p class="hint">Or name the VM, to use it in several sessions</p>
            <Snippet label="the SSH command for a named VM" text={`ssh -o SetEnv=LC_SESSION=work ${destination}`} />
            <p class="hint">On the first connection, check that SSH shows this host key fingerprint</p>
            <Snippet label="the fingerprint" text={fingerprint} />
            <p class="hint">Or add this line to ~/.ssh/known_hosts</p>
            <Snippet
              label="the known_hosts line"
              text={`${port === DEFAULT_PORT ? host : `[${host}]:${port}`} ${hostKey}`}
            />
          </div>
        </Card>
      </div>
    );
  };
}
