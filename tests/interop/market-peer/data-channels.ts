// Uses Chromium as the peer's WebRTC stack. Each data channel is bridged to a loopback TCP connection of this process.

import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, type Socket, connect, createServer } from "node:net";
import type { Browser, JSHandle, Page } from "playwright-core";
import { OFFLINE_FLAGS, findChromium } from "../chromium.ts";
import { reportFault, serve } from "./support.ts";

const LABEL = "market";
const LOOPBACK = "127.0.0.1";
const MAX_MESSAGE_BYTES = 16_384;

type Connection = JSHandle<RTCPeerConnection>;

const browsers: Browser[] = [];

export async function closeBrowsers(): Promise<void> {
  await Promise.all(browsers.splice(0).map((browser) => browser.close()));
}

function reportUnlessClosed(error: unknown): void {
  if (browsers.length > 0) reportFault(error);
}

/** Runs in the page. It reports the events of each channel to `notify`, and returns the operations of the stack. */
async function createStack(label: string) {
  const { notify } = globalThis as unknown as { notify: (id: number, event: string | number[]) => void };
  const certificate = await RTCPeerConnection.generateCertificate({ name: "ECDSA", namedCurve: "P-256" } as Algorithm);
  const channels: RTCDataChannel[] = [];
  return {
    channels,
    fingerprint: certificate.getFingerprints()[0],
    track(channel: RTCDataChannel) {
      const id = channels.push(channel) - 1;
      channel.binaryType = "arraybuffer";
      channel.onmessage = ({ data }) => notify(id, [...new Uint8Array(data as ArrayBuffer)]);
      channel.onclose = () => notify(id, "closed");
      return id;
    },
    /** Answers `offer`, or else makes one, and gathers all candidates. */
    async negotiate(offer?: string) {
      const connection = new RTCPeerConnection({ certificates: [certificate] });
      const gathered = new Promise<void>((resolve) => {
        connection.onicecandidate = ({ candidate }) => candidate ?? resolve();
      });
      connection.ondatachannel = ({ channel }) => notify(this.track(channel), `accepted ${channel.label}`);
      if (offer) await connection.setRemoteDescription({ type: "offer", sdp: offer });
      else connection.createDataChannel(label);
      await connection.setLocalDescription();
      await gathered;
      return connection;
    },
    async open(connection: RTCPeerConnection) {
      const channel = connection.createDataChannel(label);
      await new Promise((resolve) => channel.addEventListener("open", resolve));
      return this.track(channel);
    },
  };
}

/** Returns a connection's session description, without the candidates on other interfaces than loopback. */
async function describe(connection: Connection): Promise<string> {
  const lines = (await connection.evaluate(({ localDescription }) => localDescription?.sdp ?? "")).split("\r\n");
  return lines.filter((line) => !line.startsWith("a=candidate:") || line.includes(` ${LOOPBACK} `)).join("\r\n");
}

async function openPage(): Promise<Page> {
  // Most runs of the peer need no browser, and the library is slow to load.
  const { chromium } = await import("playwright-core");
  const args = [
    ...OFFLINE_FLAGS,
    "--disable-features=WebRtcHideLocalIpsWithMdns,MediaRouter",
    `--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE ${LOOPBACK}`,
  ];
  const browser = await chromium.launch({ executablePath: findChromium(), args, timeout: 0 });
  browsers.push(browser);
  // Chromium lists the loopback interface only for a page with a media permission.
  const page = await browser.newPage({ permissions: ["microphone"] });
  page.on("pageerror", reportFault);
  await page.goto(`http://${LOOPBACK}:${await serve({ "/": () => ({}) })}`, { timeout: 0 });
  return page;
}

export class DataChannels {
  private stack!: JSHandle<Awaited<ReturnType<typeof createStack>>>;
  private readonly sockets = new Map<number, Socket>();
  private readonly serverPort?: number;

  private constructor(serverPort?: number) {
    this.serverPort = serverPort;
  }

  /** Starts Chromium. The channels that the other party opens lead to `serverPort`. */
  static async start(serverPort?: number): Promise<DataChannels> {
    const channels = new DataChannels(serverPort);
    const page = await openPage();
    await page.exposeFunction("notify", channels.handle.bind(channels));
    channels.stack = await page.evaluateHandle(createStack, LABEL);
    return channels;
  }

  fingerprint(): Promise<string> {
    return this.stack.evaluate(({ fingerprint: { algorithm, value } }) => `${algorithm} ${value?.toUpperCase()}`);
  }

  async answer(offer: string): Promise<string> {
    return describe(await this.stack.evaluateHandle((stack, sdp) => stack.negotiate(sdp), offer));
  }

  /** Makes an offer, for which `signal` gets the answer. Returns a local URL that leads to the other party. */
  async dial(signal: (offer: string) => Promise<string>): Promise<string> {
    const connection = await this.stack.evaluateHandle((stack) => stack.negotiate());
    const answer = await signal(await describe(connection));
    await connection.evaluate((peer, sdp) => peer.setRemoteDescription({ type: "answer", sdp }), answer);
    const proxy = createServer((socket) => {
      const opened = this.stack.evaluate((stack, peer) => stack.open(peer), connection);
      opened.then((id) => this.bridge(id, socket)).catch(reportFault);
    });
    await once(proxy.listen(0, LOOPBACK), "listening");
    return `http://${LOOPBACK}:${(proxy.address() as AddressInfo).port}`;
  }

  private handle(id: number, event: string | number[]): void {
    if (Array.isArray(event)) {
      this.sockets.get(id)?.write(Buffer.from(event));
    } else if (event === "closed") {
      this.sockets.get(id)?.end();
    } else {
      assert.equal(event, `accepted ${LABEL}`);
      this.bridge(id, connect(this.serverPort ?? assert.fail("the bidder has opened a channel"), LOOPBACK));
    }
  }

  private bridge(id: number, socket: Socket): void {
    this.sockets.set(id, socket);
    const send = (bytes: number[]) =>
      this.stack.evaluate(
        ({ channels }, { id, bytes }) => channels[id].readyState === "open" && channels[id].send(new Uint8Array(bytes)),
        { id, bytes },
      );
    socket.on("data", (data: Buffer) => {
      for (let start = 0; start < data.length; start += MAX_MESSAGE_BYTES)
        send([...data.subarray(start, start + MAX_MESSAGE_BYTES)]).catch(reportUnlessClosed);
    });
    socket.on("error", () => socket.destroy());
    socket.on("close", () => {
      this.stack.evaluate(({ channels }, id) => channels[id].close(), id).catch(reportUnlessClosed);
    });
  }
}
