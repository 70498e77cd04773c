// The Images page: the images in the account's registry, and the tokens that push and pull them.

import type { Session } from "../api/gateway";
import { type Image, type RegistryToken, canRun, registry } from "../api/registry";
import { needsRole } from "../api/roles";
import { Fragment, type View, h } from "../core/dom";
import { formatBytes, formatDate } from "../core/format";
import { Poller } from "../core/poller";
import { deployLink, setTitle } from "../core/router";
import { Button, Checkbox, Field, IconButton, bind } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Age, Card, Empty, whenLoaded } from "../ui/display";
import { Snippet } from "../ui/export";
import { Table } from "../ui/table";
import { toast } from "../ui/toast";

const POLL_INTERVAL_MS = 10_000;
const DAY_SECONDS = 86_400;
/** `sha256:` and twelve digits. */
const SHORT_DIGEST_LENGTH = 19;

const shortDigest = ({ digest }: Image) => digest.slice(0, SHORT_DIGEST_LENGTH);
const imageName = (image: Image) => image.repository + (image.tags[0] ? `:${image.tags[0]}` : `@${shortDigest(image)}`);

/** An attachment whose image is gone stays in the list, so that it can be deleted. */
function withoutAttachments(images: Image[]): Image[] {
  const names = new Set(images.map(({ repository, digest }) => `${repository}@${digest}`));
  return images.filter(({ repository, subject }) => !names.has(`${repository}@${subject ?? ""}`));
}

function describeType({ repository, digest, kind, platforms }: Image, images: Image[]): string {
  const hasAttachments = images.some((other) => other.subject === digest && other.repository === repository);
  return (platforms?.join(", ") ?? kind ?? "–") + (hasAttachments ? ", with attachments" : "");
}

export function createImagesPage(lifetime: AbortSignal, session: Session): View {
  const images = new Poller(lifetime, registry.listImages, POLL_INTERVAL_MS);
  const tokens = new Poller(lifetime, registry.listTokens, POLL_INTERVAL_MS);
  const paging = { page: 0 };
  let created: { id: string; name: string; token: string } | undefined;

  function openTokenDialog() {
    const form = { name: "", days: "90", pullOnly: false };
    openDialog({
      title: "New registry token",
      description: "A token is the password for Docker, Podman or skopeo. It works only for your registry.",
      fields: () => (
        <>
          <Field id="token-name" label="Name" placeholder="laptop" required {...bind(form, "name")} />
          <Field
            id="token-days"
            label="Lifetime (days)"
            type="number"
            min="1"
            required
            {...bind(form, "days")}
          />
          <Checkbox state={form} name="pullOnly">
            Only allow pulls
          </Checkbox>
        </>
      ),
      submitLabel: "Create token",
      submit: async () => {
        const ttlSeconds = Number(form.days) * DAY_SECONDS;
        created = await registry.createToken({ name: form.name.trim(), pullOnly: form.pullOnly, ttlSeconds });
        await tokens.refresh();
      },
    });
  }

  const confirmRevoke = ({ id, name }: RegistryToken) =>
    openDialog({
      title: `Revoke the token ${name}?`,
      description: "Clients that use it can no longer push or pull. Your clusters do not need it.",
      submitLabel: "Revoke",
      destructive: true,
      submit: async () => {
        await registry.revokeToken(id);
        if (created?.id === id) created = undefined;
        await tokens.refresh();
        toast("Token revoked.");
      },
    });

  function confirmDelete(image: Image) {
    const form = { force: false };
    openDialog({
      title: `Delete ${imageName(image)}?`,
      description: "All its tags are deleted.",
      fields: () => (
        <Checkbox state={form} name="force">
          Delete it even if it is in use. New Pods and rollbacks then fail
        </Checkbox>
      ),
      submitLabel: "Delete image",
      destructive: true,
      submit: async () => {
        await registry.deleteImage(image, !form.force);
        await images.refresh();
        toast("Image deleted.");
      },
    });
  }

  const imageTable = (host: string, rows: Image[]) => (
    <Table
      rows={withoutAttachments(rows)}
      rowKey={({ repository, digest }) => `${repository}@${digest}`}
      paging={paging}
      columns={{
        Repository: ({ repository }) => <strong>{repository}</strong>,
        Tags: ({ tags, subject }) => (!subject && tags.join(", ")) || "–",
        Type: (image) => describeType(image, rows),
        Digest: (image) => <code title={image.digest}>{shortDigest(image)}</code>,
        Size: ({ sizeBytes }) => formatBytes(sizeBytes),
        Pushed: ({ pushedAt, pushedAgainAt }) => <Age time={pushedAgainAt ?? pushedAt} />,
      }}
      actions={(image) => [
        canRun(image) && (
          <a
            class="button quiet"
            href={deployLink({ image: `${host}/${image.repository}@${image.digest}` })}
            aria-label={`Deploy ${imageName(image)}`}
          >
            Deploy
          </a>
        ),
        <IconButton
          icon="trash"
          label={`Delete ${imageName(image)}`}
          onclick={() => confirmDelete(image)}
          {...needsRole("admin")}
        />,
      ]}
      empty={
        <Empty icon="box" title="No images yet">
          Push an image, and your clusters can run it without a pull secret.
        </Empty>
      }
    />
  );

  const pushCommands = (host: string) => (
    <Card title="Push an image">
      <div class="card-body stack tight">
        <p class="hint">Log in, with a token as the password</p>
        <Snippet label="the login command" text={`docker login ${host} --username ${session.handle ?? "token"}`} />
        <p class="hint">Name the image after the registry, and push it</p>
        <Snippet label="the push commands" text={`docker tag web ${host}/web:1\ndocker push ${host}/web:1`} />
      </div>
    </Card>
  );

  return () => {
    setTitle("Images");
    return (
      <div key="images" class="stack">
        <header class="row spread">
          <h1>Images</h1>
          <Button variant="primary" icon="plus" onclick={openTokenDialog}>
            New token
          </Button>
        </header>
        {created && (
          <Card
            title={`Copy the token ${created.name}`}
            description="It is shown only once."
            actions={<Button onclick={() => (created = undefined)}>Done</Button>}
          >
            <div class="card-body">
              <Snippet label="the token" text={created.token} />
            </div>
          </Card>
        )}
        <Card title="Your registry" description="The images are private to your account, and count toward its storage.">
          {whenLoaded(images, (loaded) => imageTable(loaded.registry, loaded.images))}
        </Card>
        {images.value && pushCommands(images.value.registry)}
        <Card title="Tokens">
          {whenLoaded(tokens, (loaded) => (
            <Table
              rows={loaded.tokens}
              rowKey={({ id }) => id}
              columns={{
                Name: ({ name }) => name,
                Access: ({ pullOnly }) => (pullOnly ? "Pull" : "Push and pull"),
                Created: ({ createdAt }) => <Age time={createdAt} />,
                Expires: ({ expiresAt, endsWithSession }) =>
                  formatDate(expiresAt) + (endsWithSession ? ", or with its session" : ""),
              }}
              actions={(token) => (
                <Button variant="quiet" aria-label={`Revoke ${token.name}`} onclick={() => confirmRevoke(token)}>
                  Revoke
                </Button>
              )}
              empty="No tokens."
            />
          ))}
        </Card>
      </div>
    );
  };
}
