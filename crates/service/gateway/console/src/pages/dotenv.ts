// Reads dotenv text as Compose reads an `env_file`. No error message contains a part of a value.
//
// The rules are those of the client's `dotenv.rs`. A browser has no environment, so `$NAME` refers only to an earlier
// line, and a name without a value is an error.

/** The length of the text, and of its values after substitution. */
const MAX_LENGTH = 1 << 20;
/** The depth of `${A:-${B}}`. */
const MAX_NESTING = 16;
const LITERAL_HINT = "Put the value in single quotes to keep its $.";
const TOO_LARGE = "makes the values larger than 1 MiB.";

const ASSIGNMENT = /^(?:export\s+)?([\p{L}\p{N}_.[\]-]+)\s*[=:]\s*/u;
/** The escape sequences in double quotes. The substitution later turns `$$` into `$`. */
const ESCAPES: Record<string, string> = { $: "$$", "\\": "\\", a: "\x07", b: "\b", f: "\f", n: "\n", r: "\r", t: "\t", v: "\v" };

/** `label` names the text in errors. */
export function parseDotenv(label: string, text: string): Record<string, string> {
  if (text.length > MAX_LENGTH) throw new Error(`The text of ${label} is larger than 1 MiB.`);
  return new Parser(label, text).parse();
}

class Parser {
  private readonly variables = new Map<string, string>();
  private position = 0;
  private entryStart = 0;
  private readonly label: string;
  private readonly text: string;

  constructor(label: string, text: string) {
    this.label = label;
    this.text = text;
  }

  parse(): Record<string, string> {
    let totalLength = 0;
    while (this.position < this.text.length) {
      this.entryStart = this.position;
      const line = this.takeLine();
      // This also removes a byte order mark.
      const entry = line.trimStart();
      if (entry === "" || entry.startsWith("#")) continue;
      const [prefix, name] = ASSIGNMENT.exec(entry) ?? [];
      if (!prefix || !name) this.fail("must have the form NAME=value. Put a value with several lines in quotes.");
      const rest = entry.slice(prefix.length);
      const value = this.takeValue(rest, this.entryStart + line.length - rest.length);
      totalLength += value.length;
      if (totalLength > MAX_LENGTH) this.fail(TOO_LARGE);
      this.variables.set(name, value);
    }
    return Object.fromEntries(this.variables);
  }

  private fail(problem: string): never {
    const lineNumber = this.text.slice(0, this.entryStart).split("\n").length;
    throw new Error(`Line ${lineNumber} of ${this.label} ${problem}`);
  }

  private takeLine(): string {
    let end = this.text.indexOf("\n", this.position);
    if (end < 0) end = this.text.length;
    const line = this.text.slice(this.position, end).trimEnd();
    this.position = end + 1;
    if (line.includes("\r")) this.fail("ends with CR alone. Use LF or CRLF line ends.");
    return line;
  }

  /** `firstLine` is the text of the value's first line, and `start` is its position. */
  private takeValue(firstLine: string, start: number): string {
    const quote = firstLine.charAt(0);
    if (quote !== '"' && quote !== "'") {
      const [beforeComment = ""] = firstLine.split(" #", 1);
      return this.substitute(beforeComment.trimEnd(), 0);
    }
    this.position = start + 1;
    let value = "";
    for (let character = this.takeCharacter(); character !== quote; character = this.takeCharacter()) {
      value += character === "\\" ? this.takeEscape(quote) : character;
    }
    const trailing = this.takeLine().trimStart();
    if (trailing !== "" && !trailing.startsWith("#")) {
      this.fail(`has text after its closing quote. Write a quote in a value as \\${quote}.`);
    }
    return quote === '"' ? this.substitute(value, 0) : value;
  }

  private takeCharacter(): string {
    const character = this.text.charAt(this.position);
    if (character === "") this.fail("has no closing quote.");
    this.position += 1;
    return character;
  }

  /** Decodes the text after a backslash. */
  private takeEscape(quote: string): string {
    const character = this.takeCharacter();
    if (character === quote) return quote;
    if (quote === "'") return `\\${character}`;
    if (character !== "0") return ESCAPES[character] ?? `\\${character}`;
    const digits = this.text.slice(this.position, this.position + 3);
    if (!/^[0-3][0-7]{2}$/.test(digits)) this.fail("needs three octal digits after \\0. Write a backslash as \\\\.");
    this.position += digits.length;
    return String.fromCharCode(parseInt(digits, 8));
  }

  /** Replaces `$$`, `$NAME` and `${...}`. */
  private substitute(text: string, depth: number): string {
    if (depth > MAX_NESTING) this.fail(`nests more than ${MAX_NESTING} variables.`);
    let value = "";
    let rest = text;
    for (let dollar = rest.indexOf("$"); dollar >= 0; dollar = rest.indexOf("$")) {
      value += rest.slice(0, dollar);
      rest = rest.slice(dollar + 1);
      const name = leadingName(rest);
      if (rest.startsWith("{")) {
        const end = this.findClosingBrace(rest);
        value += this.evaluate(rest.slice(1, end), depth);
        rest = rest.slice(end + 1);
      } else if (name) {
        value += this.evaluate(name, depth);
        rest = rest.slice(name.length);
      } else {
        value += "$";
        if (rest.startsWith("$")) rest = rest.slice(1);
      }
      if (value.length > MAX_LENGTH) this.fail(TOO_LARGE);
    }
    return value + rest;
  }

  /** `text` starts with the opening brace. */
  private findClosingBrace(text: string): number {
    let openBraces = 0;
    for (let index = 0; index < text.length && text[index] !== "\n"; index++) {
      if (text[index] === "{") openBraces += 1;
      if (text[index] === "}") openBraces -= 1;
      if (openBraces === 0) return index;
    }
    this.fail(`has no closing brace. ${LITERAL_HINT}`);
  }

  /** Evaluates the text between the braces of `${...}`. */
  private evaluate(expression: string, depth: number): string {
    const name = leadingName(expression);
    const modifier = expression.slice(name.length);
    const [, colon, operator, argument = ""] = /^(:?)([-+?])(.*)$/s.exec(modifier) ?? [];
    if (!name || (modifier && !operator)) this.fail(`must use \${NAME} or \${NAME:-default}. ${LITERAL_HINT}`);
    let value = this.variables.get(name);
    if (colon && value === "") value = undefined;
    if (operator === "+") return value === undefined ? "" : this.substitute(argument, depth + 1);
    if (value !== undefined) return value;
    if (operator === "-") return this.substitute(argument, depth + 1);
    // Compose substitutes nothing for an unset variable, which would shorten a password that has a `$`.
    this.fail(`uses a variable that no earlier line sets. ${LITERAL_HINT}`);
  }
}

function leadingName(text: string): string {
  return /^[A-Za-z_]\w*/.exec(text)?.[0] ?? "";
}
