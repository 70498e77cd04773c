// Runs user data without a VM, in a bubblewrap sandbox that has this host's /usr and network.
//
// It stands in for cloud-init with `write_files`, `bootcmd` and `runcmd`. Units run under the `systemctl` script of the
// minimal test image.

import { spawn } from "node:child_process";
import { chmodSync, mkdirSync, mkdtempSync, readFileSync, readdirSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { CloudConfig, type Command, guestScript, quote } from "./cloud-config.ts";

const SYSTEMCTL = join(import.meta.dirname, "../../../crates/tooling/e2e/src/rental/systemctl.sh");
const WRITABLE_DIRECTORIES = ["/etc", "/opt", "/root", "/run", "/tmp", "/usr/local", "/var"];

/** The software that a bidder's image has in addition to this host's /usr. */
export interface Image {
  /** Maps a path in the guest to a program of this host. */
  programs?: Record<string, string>;
  /** Maps a path in the guest to the text of a script. */
  scripts?: Record<string, string>;
}

export class Sandbox {
  readonly root: string;
  readonly stop: () => void;

  /** Starts a guest whose files are in a new directory below `parent`. Its console is this process's output. */
  constructor(parent: string, userData: string, { programs = {}, scripts = {} }: Image) {
    this.root = mkdtempSync(join(parent, "guest-"));
    for (const directory of WRITABLE_DIRECTORIES) mkdirSync(join(this.root, directory), { recursive: true });
    const { write_files = [], bootcmd = [], runcmd = [] } = CloudConfig.parse(userData).document;
    const script = (commands: Command[]) =>
      commands.map((command) => `${typeof command === "string" ? command : command.map(quote).join(" ")}\n`).join("");
    const system = {
      "/etc/passwd": "root:*:0:0::/root:/bin/sh\n",
      "/etc/group": "root:x:0:\n",
      "/run/bootcmd": script(bootcmd),
      "/run/runcmd": script(runcmd),
      "/run/init": guestScript("init.sh"),
      // The script is written for busybox, and uses substitutions that Debian's `sh` lacks.
      "/usr/local/bin/systemctl": readFileSync(SYSTEMCTL, "utf8").replace("#!/bin/sh", "#!/bin/bash"),
      "/usr/local/bin/systemd-run": guestScript("systemd-run.sh"),
    };
    for (const [path, content] of Object.entries({ ...system, ...scripts })) this.write(path, content, "0755");
    for (const { path, content = "", permissions = "0644" } of write_files) this.write(path, content, permissions);

    const libraries = readdirSync("/").filter((name) => /^(usr|s?bin|lib.*)$/.test(name));
    const mounts = [
      ...libraries.map((name) => ["--ro-bind", `/${name}`, `/${name}`]),
      ...WRITABLE_DIRECTORIES.map((path) => ["--bind", join(this.root, path), path]),
      ...["/etc/alternatives", "/etc/ssl"].map((path) => ["--ro-bind-try", path, path]),
      ...Object.entries(programs).map(([path, program]) => ["--ro-bind", program, path]),
    ];
    const isolation = "--unshare-all --share-net --unshare-user --uid 0 --gid 0 --cap-drop ALL --die-with-parent";
    const words = [...isolation.split(" "), ...mounts.flat(), "--proc", "/proc", "--dev", "/dev", "/run/init"];
    const env = { PATH: "/usr/local/bin:/usr/bin:/bin", HOME: "/root" };
    const guest = spawn("bwrap", words, { env, stdio: ["ignore", "pipe", "pipe"] });
    for (const output of [guest.stdout, guest.stderr]) output.pipe(process.stderr);
    this.stop = () => guest.kill("SIGKILL");
  }

  read(path: string): string | undefined {
    try {
      return readFileSync(join(this.root, path), "utf8");
    } catch {
      return undefined;
    }
  }

  write(path: string, content: string, mode: string): void {
    const target = join(this.root, path);
    mkdirSync(dirname(target), { recursive: true });
    writeFileSync(target, content);
    chmodSync(target, parseInt(mode, 8));
  }
}
