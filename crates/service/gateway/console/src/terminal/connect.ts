// Connects to a VM's terminal over WebRTC, or else through the ingress relay.
//
// The WebSocket of the gateway's `openTerminal` method carries the offer and the answer, and all messages of a relayed
// session. It stays open in both cases, and the session ends with it.

import { withQuery } from "../api/http";
import { connectSocket } from "../api/session-key";
import { VM_METHODS } from "../api/vms";
import type { Message } from "./protocol";

const GATHERING_TIMEOUT_MS = 3000;
/** How long ICE may take if the relay is an alternative. */
const FALLBACK_TIMEOUT_MS = 4000;
/** How long WebRTC may take in all. */
const WEBRTC_TIMEOUT_MS = 60_000;

export const TRANSPORTS = ["Auto", "WebRTC", "Relay"] as const;
export type Transport = (typeof TRANSPORTS)[number];

export interface Connection {
  transport: Exclude<Transport, "Auto">;
  send: (message: Message) => void;
}

interface Options {
  name: string;
  transport: Transport;
  /** Aborting it closes the connection. A failure aborts it with an Error. */
  session: AbortController;
  progress: (text: string) => void;
  receive: (message: Message) => void;
}

/** A text message from the gateway. */
interface Reply {
  stunServer?: string;
  hasRelay?: boolean;
  sdp?: string;
  error?: string;
  message?: string;
}

export async function connect(options: Options): Promise<Connection> {
  const { transport, session, progress } = options;
  progress("Waiting for the VM…");
  const { socket, nextReply } = openSocket(options);
  const { stunServer, hasRelay } = await nextReply();
  if (transport === "Relay" && !hasRelay) throw new Error("This gateway has no ingress relay. Use WebRTC.");
  const canFallBack = transport !== "WebRTC" && hasRelay === true;

  const offer =
    transport === "Relay" ? undefined : await createOffer(stunServer, session.signal).catch(() => undefined);
  if (!offer && !canFallBack) throw new Error("WebRTC is disabled in this browser.");
  socket.send(JSON.stringify({ type: "offer", sdp: offer?.peer.localDescription?.sdp ?? "" }));
  const { sdp } = await nextReply();

  if (offer && sdp) {
    const { peer, channel } = offer;
    progress("Connecting over WebRTC…");
    if (await acceptAnswer(peer, channel, sdp, canFallBack)) {
      const lost = () => session.abort(new Error("The WebRTC connection to the VM was lost."));
      channel.onmessage = ({ data }) => options.receive(new Uint8Array(data as ArrayBuffer));
      channel.onclose = lost;
      peer.onconnectionstatechange = () => peer.connectionState === "failed" && lost();
      return { transport: "WebRTC", send: (message) => channel.readyState === "open" && channel.send(message) };
    }
  }
  offer?.peer.close();
  session.signal.throwIfAborted();
  if (!canFallBack) {
    const advice = hasRelay ? "Use the relay instead." : "This gateway has no ingress relay to fall back to.";
    throw new Error(`WebRTC did not connect. A NAT or firewall may be blocking it. ${advice}`);
  }
  progress("Connecting through the relay…");
  socket.send(JSON.stringify({ type: "relay" }));
  await nextReply();
  return { transport: "Relay", send: (message) => socket.readyState === WebSocket.OPEN && socket.send(message) };
}

function openSocket({ name, session, receive }: Options) {
  const socket = connectSocket(withQuery(`${VM_METHODS}openTerminal`, { name }));
  let pending: { resolve: (reply: Reply) => void; reject: (reason: unknown) => void } | undefined;
  socket.binaryType = "arraybuffer";
  socket.onmessage = ({ data }) => {
    if (data instanceof ArrayBuffer) return receive(new Uint8Array(data));
    const reply = JSON.parse(data as string) as Reply;
    if (reply.error) session.abort(new Error(reply.message));
    else pending?.resolve(reply);
  };
  socket.onclose = () =>
    session.abort(new Error("The connection to the gateway was lost, or a proxy blocks WebSockets."));
  session.signal.addEventListener("abort", () => {
    pending?.reject(session.signal.reason);
    // Browsers treat closing during the handshake as a failure and delay later connections.
    if (socket.readyState === WebSocket.CONNECTING) socket.onopen = () => socket.close();
    else socket.close();
  });
  const nextReply = () =>
    new Promise<Reply>((resolve, reject) => {
      session.signal.throwIfAborted();
      pending = { resolve, reject };
    });
  return { socket, nextReply };
}

/** Gathers all candidates first, because the signalling has one message in each direction. */
async function createOffer(stunServer: string | undefined, signal: AbortSignal) {
  const peer = new RTCPeerConnection({ iceServers: stunServer ? [{ urls: `stun:${stunServer}` }] : [] });
  signal.addEventListener("abort", () => peer.close());
  const channel = peer.createDataChannel("terminal");
  channel.binaryType = "arraybuffer";
  await peer.setLocalDescription();
  await new Promise<void>((resolve) => {
    peer.onicegatheringstatechange = () => peer.iceGatheringState === "complete" && resolve();
    setTimeout(resolve, peer.iceGatheringState === "complete" ? 0 : GATHERING_TIMEOUT_MS);
  });
  return { peer, channel };
}

/** Returns whether the data channel has opened. */
function acceptAnswer(peer: RTCPeerConnection, channel: RTCDataChannel, sdp: string, canFallBack: boolean) {
  return new Promise<boolean>((resolve) => {
    const fail = () => resolve(false);
    channel.onopen = () => resolve(true);
    channel.onclose = fail;
    peer.onconnectionstatechange = () => peer.connectionState === "failed" && fail();
    setTimeout(fail, WEBRTC_TIMEOUT_MS);
    // Once ICE has found a path, a slow handshake is no reason to give up.
    const hasPath = () => ["connected", "completed"].includes(peer.iceConnectionState);
    if (canFallBack) setTimeout(() => hasPath() || fail(), FALLBACK_TIMEOUT_MS);
    peer.setRemoteDescription({ type: "answer", sdp }).catch(fail);
  });
}
