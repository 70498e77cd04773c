// The messages between the terminal and the shell. The guest agent's `terminal/shell.rs` defines them.

const [DATA, ACK, RESIZE, EXIT, ERROR] = [0, 1, 2, 3, 4] as const;
const MAX_DATA_BYTES = 4096;
/** The number of DATA messages that may be sent without an ACK. */
const WINDOW = 16;

export type Message = Uint8Array<ArrayBuffer>;

interface Handlers {
  /** Displays output, and then calls `done`. The shell blocks while the terminal is behind. */
  output: (data: Uint8Array, done: () => void) => void;
  exit: (status: number) => void;
  error: (message: string) => void;
}

export class Shell {
  private readonly unsent: Message[] = [];
  private credit = WINDOW;

  constructor(
    private readonly send: (message: Message) => void,
    private readonly handlers: Handlers,
  ) {}

  /** The first call starts the shell. */
  resize(columns: number, rows: number): void {
    this.send(Uint8Array.of(RESIZE, columns >> 8, columns, rows >> 8, rows));
  }

  write(input: Uint8Array): void {
    for (let start = 0; start < input.length; start += MAX_DATA_BYTES) {
      this.unsent.push(Uint8Array.of(DATA, ...input.subarray(start, start + MAX_DATA_BYTES)));
    }
    this.flush();
  }

  receive(message: Message): void {
    const content = message.subarray(1);
    switch (message[0]) {
      case DATA:
        return this.handlers.output(content, () => this.send(Uint8Array.of(ACK)));
      case ACK:
        this.credit += 1;
        return this.flush();
      case EXIT:
        return this.handlers.exit(content[0] ?? 0);
      case ERROR:
        return this.handlers.error(new TextDecoder().decode(content));
    }
  }

  private flush(): void {
    for (const message of this.unsent.splice(0, this.credit)) {
      this.credit -= 1;
      this.send(message);
    }
  }
}
