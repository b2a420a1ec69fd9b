// The rules by which a page loses no line and doubles none. Neither a document nor a socket is used
// here.
//
// The page numbers its lines, and the cluster applies each number of a session once. So the page
// keeps each line until the answer is here, and sends it again under the same number whenever the
// connection was lost, to any gateway. Lines appear in the log when the log has them, each at its
// slot.

export const VERSION = 1;
export const LINE_BYTES = 4000;
const NAME_LENGTH = 32;

/** The maximum number of lines that are sent before the answer to the first of them. */
const WINDOW = 20;

export class Session {
  /** Begins a session, or goes on with one that `keep` has returned. */
  constructor(kept) {
    this.id = kept?.id ?? randomId();
    /** The highest number in use. */
    this.last = kept?.last ?? 0;
    /** The lines without an answer, in order. */
    this.outbox = kept?.outbox ?? [];
    /** Whether a gateway may have seen this session. */
    this.isUsed = Boolean(kept);
    /** How many lines of the outbox this connection has sent. */
    this.sent = 0;
    /** The answered lines that the log does not show yet. */
    this.decided = [];
    /** The first slot that the log does not show. */
    this.next = null;
  }

  /** Begins another session for the same lines, because the log that knew this one is gone. */
  beginAnew() {
    this.id = randomId();
    this.last = this.outbox.length;
    this.outbox.forEach((line, at) => { line.number = at + 1; });
  }

  /** Begins another session if each line is answered, because the nodes keep the state of this one.
   * Returns the message for the gateway; null if there is nothing to do. */
  rest() {
    if (!this.isUsed || this.outbox.length) return null;
    Object.assign(this, { id: randomId(), last: 0, isUsed: false });
    return { session: this.id };
  }

  /** Returns the first message of a new connection. */
  hello(name) {
    this.sent = 0;
    const first = this.outbox[0]?.number ?? this.last + 1;
    const after = this.isUsed ? first - 1 : null;
    return { hello: { page: VERSION, session: this.id, after, next: this.next, name } };
  }

  say(name, text) {
    this.last += 1;
    this.outbox.push({ number: this.last, name, text });
  }

  /** Returns the messages that can be sent now. */
  due() {
    const from = this.sent;
    this.sent = Math.min(this.outbox.length, WINDOW);
    this.isUsed ||= this.sent > 0;
    return this.outbox.slice(from, this.sent).map(({ number, name, text }) => ({ say: [number, name, text] }));
  }

  /** Handles the answer to a line: the slot that it has in the log, if that is still known. */
  onTaken(number, slot) {
    const at = this.outbox.findIndex(line => line.number === number);
    if (at < 0) return;
    const [line] = this.outbox.splice(at, 1);
    this.sent -= 1;
    if (slot !== null && !(slot < this.next)) this.decided.push({ ...line, slot });
  }

  /** Returns those lines of the log, up to the slot `next`, that are new. */
  onLines(first, next, lines) {
    const from = this.next ?? first;
    const news = lines.filter(([slot]) => slot >= from);
    this.next = Math.max(from, next);
    // The log can be faster than the answer. Then the line must not show twice.
    for (const [, name, text] of news) {
      const own = this.outbox.find(line => !line.isShown && line.name === name && line.text === text);
      if (own) own.isShown = true;
    }
    this.decided = this.decided.filter(line => line.slot >= this.next);
    return news;
  }

  /** Returns the own lines that the log does not show yet. */
  waiting() {
    return [...this.decided, ...this.outbox.filter(line => !line.isShown)];
  }

  /** Returns what the next page of this tab needs to go on; null if that is nothing. */
  keep() {
    const outbox = this.outbox.map(({ number, name, text }) => ({ number, name, text }));
    return outbox.length ? { id: this.id, last: this.last, outbox } : null;
  }
}

/** Returns a text as lines. A line end within a line would forge a second one. */
export function split(text) {
  const lines = text.split(/\r\n|[\n\r\u0085\u2028\u2029]/);
  return lines.map(line => plain(line).replace(/(?!\t)\p{Cc}/gu, "")).filter(line => line.trim());
}

/** Replaces halves of characters, which no UTF-8 can hold. */
const plain = text => new TextDecoder("utf-8", { ignoreBOM: true }).decode(new TextEncoder().encode(text));

export const bytes = text => new TextEncoder().encode(text).length;

export const isName = name => [...name].length <= NAME_LENGTH && /^[^:\p{Cc}]+$/u.test(name);

function randomId() {
  const parts = crypto.getRandomValues(new Uint32Array(4));
  return [...parts].map(part => part.toString(16).padStart(8, "0")).join("");
}
