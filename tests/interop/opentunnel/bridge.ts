// The server's end of a bridge: the WebSocket that carries visitors' connections to one client.

import assert from "node:assert/strict";
import type { EventEmitter } from "node:events";
import { Duplex } from "node:stream";

const ID_BYTES = 4;
const MAX_PAYLOAD_BYTES = 32 << 10;

export interface WebSocket extends EventEmitter {
  protocol: string;
  send(data: string | Buffer, sent?: (error?: Error) => void): void;
  close(): void;
  terminate(): void;
}

interface ClientMessage {
  type: string;
  conn: number;
  code: string;
  time_sent: number;
}

export class Bridge {
  /** The control messages from the client. */
  readonly received: ClientMessage[] = [];
  private readonly connections = new Map<number, Duplex>();
  readonly socket: WebSocket;

  constructor(socket: WebSocket) {
    this.socket = socket;
    socket.on("message", (frame: Buffer, isBinary: boolean) => {
      if (isBinary) this.handleData(frame);
      else this.handleControl(JSON.parse(frame.toString()) as ClientMessage);
    });
    socket.on("close", () => this.connections.forEach((connection) => connection.destroy()));
  }

  send(message: object): void {
    this.socket.send(JSON.stringify(message));
  }

  /** Announces a visitor, and returns the stream of its encrypted bytes. */
  open(sni: string): Duplex {
    const conn = this.connections.size + 1;
    const header = Buffer.alloc(ID_BYTES);
    header.writeUInt32BE(conn);
    const connection = new Duplex({
      read: () => {},
      write: (data: Buffer, _, done) => {
        for (let start = 0; start < data.length; start += MAX_PAYLOAD_BYTES) {
          this.socket.send(Buffer.concat([header, data.subarray(start, start + MAX_PAYLOAD_BYTES)]));
        }
        done();
      },
      final: (done) => {
        this.send({ type: "end", conn });
        done();
      },
      destroy: (error, done) => {
        if (!connection.writableFinished) this.send({ type: "reset", conn, code: "visitor_closed" });
        done(error);
      },
    });
    this.connections.set(conn, connection);
    this.send({ type: "open", conn, peer: "127.0.0.1", sni, alpn: "", laterField: true });
    return connection;
  }

  private handleData(frame: Buffer): void {
    assert(frame.length <= ID_BYTES + MAX_PAYLOAD_BYTES, "the frame is too large");
    this.connections.get(frame.readUInt32BE())?.push(frame.subarray(ID_BYTES));
  }

  private handleControl(message: ClientMessage): void {
    this.received.push(message);
    const { type, conn, time_sent } = message;
    if (type === "ping") this.send({ type: "pong", time_sent });
    if (type === "end") this.connections.get(conn)?.push(null);
    if (type === "reset") this.connections.get(conn)?.destroy();
  }
}
