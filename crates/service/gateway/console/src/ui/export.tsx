// Copies text to the clipboard, and saves files.

import { h } from "../core/dom";
import { IconButton } from "./controls";
import { toast, toastError } from "./toast";

const OBJECT_URL_LIFETIME_MS = 60_000;

export function Snippet({ label, text }: { label: string; text: string }) {
  const copy = async () => {
    await navigator.clipboard.writeText(text);
    toast("Copied to the clipboard.");
  };
  return (
    <div class="snippet">
      <code>{text}</code>
      <IconButton icon="copy" label={`Copy ${label}`} onclick={() => void copy().catch(toastError)} />
    </div>
  );
}

/** Starts a download of the browser. Without `name`, the response names the file. */
export function download(url: string, name = ""): void {
  const link = document.createElement("a");
  link.download = name;
  link.href = url;
  link.click();
}

export function saveFile(name: string, text: string): void {
  const url = URL.createObjectURL(new Blob([text], { type: "application/octet-stream" }));
  download(url, name);
  setTimeout(() => URL.revokeObjectURL(url), OBJECT_URL_LIFETIME_MS);
}
