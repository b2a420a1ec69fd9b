// The rules by which a page loses no line and doubles none. Neither a document nor a socket is used
// here.
//
// The page numbers its lines, and the cluster applies each number of a session once. So the page
// keeps each line until the answer is here, and sends it again under the same number whenever the
// connection was lost, to any gateway. Lines appear in the log when the log has them, each at its
// slot.
//
// The tab stores the lines without an answer, and its next page sends them in their original session.
// A duplicated tab does the same, so a page never adds lines to a session that it has not begun: two
// tabs would give one number to different lines.
//
// Votes, questions and other actions are kept in the same way. Each has a random id, and the cluster
// applies an id once.

export const VERSION = 1;
export const LINE_BYTES = 4000;
const NAME_LENGTH = 32;

/** The maximum number of lines that are sent before the answer to the first of them. */
const WINDOW = 20;

/** The time for which an action is repeated. Later, the cluster may have forgotten its id. */
const REPEAT = 9 * 60_000;

export class Session {
  /** Begins a session, with the lines and actions that `keep` has returned, if any. */
  constructor(kept) {
    /** The log to which all this belongs, as a gateway has identified it. */
    this.log = null;
    this.restore(kept);
    /** The id of the session that the connection carries. */
    this.connected = null;
    /** How many lines of the outbox this connection has sent. */
    this.sent = 0;
    /** The answered lines that the log does not show yet. */
    this.decided = [];
    /** The first slot that the log does not show. */
    this.next = null;
  }

  /** Begins a new session, and replaces the lines and actions with those that `keep` has returned. */
  restore(kept) {
    this.id = randomId();
    /** The highest number in use. */
    this.last = 0;
    /** The lines without an answer, in order. Those of earlier pages have the id of their `session`. */
    this.outbox = kept?.outbox.map(line => ({ ...line, session: line.session ?? kept.id })) ?? [];
    /** The actions without an answer, in order. */
    this.actions = kept?.actions ?? [];
    this.log ??= kept?.log ?? null;
  }

  /** Begins another session if each line is answered, because the nodes keep the state of this one.
   * Returns the message for the gateway; null if there is nothing to do. */
  rest() {
    if (this.outbox.length || (this.last === 0 && this.connected === this.id)) return null;
    this.last = 0;
    this.id = this.connected = randomId();
    return { session: this.id };
  }

  /** Returns the first message of a new connection. */
  hello(name) {
    this.sent = 0;
    for (const it of this.actions) it.isSent = false;
    const [first] = this.outbox;
    this.connected = first?.session ?? this.id;
    // With `null`, the nodes may forget the session, although a duplicated tab may still have its lines.
    const after = first ? first.number - 1 : this.last || null;
    const { connected: session, next, log } = this;
    return { hello: { page: VERSION, session, after, next, log, name } };
  }

  /** Whether a line belongs to the session that the connection carries. */
  isCarried(line) {
    return (line.session ?? this.id) === this.connected;
  }

  /** Whether the next line needs a new connection, because it belongs to a different session. */
  needsHello() {
    return this.outbox.length > 0 && !this.isCarried(this.outbox[0]);
  }

  say(name, text) {
    this.last += 1;
    // `from` is the lowest slot that the line can get, or null while that is unknown.
    this.outbox.push({ number: this.last, name, text, from: this.next });
  }

  act(action) {
    this.actions.push({ id: randomId(), action });
  }

  /** Returns the entry of `actions` with this id, if it has no answer yet. */
  pending(id) {
    return this.actions.find(it => it.id === id);
  }

  /** Removes and returns the actions whose repetition could take effect a second time. */
  expire(now) {
    const isSafe = ({ action }) => ["vote", "close", "hide", "hide_poll"].some(kind => kind in action);
    const expired = this.actions.filter(it => now - it.sentAt > REPEAT && !isSafe(it));
    return expired.map(({ id }) => this.onDone(id));
  }

  /** Returns the messages that can be sent now. */
  due(now = Date.now()) {
    const from = this.sent;
    this.sent = this.outbox.slice(0, WINDOW).filter(it => this.isCarried(it)).length;
    const lines = this.outbox.slice(from, this.sent);
    const actions = this.actions.slice(0, WINDOW).filter(it => !it.isSent);
    for (const it of actions) {
      Object.assign(it, { isSent: true, isRepeat: "sentAt" in it, sentAt: it.sentAt ?? now });
    }
    return [
      ...lines.map(({ number, name, text }) => ({ say: [number, name, text] })),
      ...actions.map(({ id, action }) => ({ do: [id, action] })),
    ];
  }

  /** Handles the answer to an action, and returns the action if it was waiting. */
  onDone(id) {
    const at = this.actions.findIndex(it => it.id === id);
    return at < 0 ? null : this.actions.splice(at, 1)[0].action;
  }

  /** Handles the answer to a line: the slot that it has in the log, if that is known. Returns
   * the line if it was waiting. */
  onTaken(number, slot) {
    const at = this.outbox.findIndex(line => line.number === number && this.isCarried(line));
    if (at < 0) return null;
    const [line] = this.outbox.splice(at, 1);
    this.sent -= 1;
    if (slot === null) return line;
    for (const later of this.outbox) later.from = Math.max(later.from ?? 0, slot + 1);
    if (!(slot < this.next)) this.decided.push({ ...line, slot });
    return line;
  }

  /** Returns those lines of the log, up to the slot `next`, that are new. */
  onLines(first, next, lines) {
    const from = this.next ?? first;
    const news = lines.filter(([slot]) => slot >= from);
    this.next = Math.max(from, next);
    // The log can be faster than the answer. Then the line must not show twice. An older line with
    // the same text must not hide it.
    for (const [slot, name, text] of news) {
      const own = this.outbox.find(line =>
        !line.isShown && slot >= (line.from ?? Infinity) && line.name === name && line.text === text);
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
    const outbox = this.outbox.map(({ session, number, name, text, from }) =>
      ({ session, number, name, text, from }));
    const { id, log, actions } = this;
    return outbox.length || actions.length ? { id, log, outbox, actions } : null;
  }
}

/** Returns the lines of a text, without control characters and overrides of the direction. */
function clean(text) {
  const lines = plain(text).split(/\r\n|[\n\r\u0085\u2028\u2029]/);
  return lines.map(line => line.replace(/(?!\t)[\p{Cc}\u202a-\u202e\u2066-\u2069]/gu, ""));
}

/** Returns a text as lines, for a cluster on which a message has one line. */
export const split = text => clean(text).filter(line => line.trim());

/** Returns a text as one message of several lines, without empty ones at its ends. */
export function joined(text) {
  const lines = clean(text);
  return lines.slice(lines.findIndex(line => line.trim())).join("\n").trimEnd();
}

/** Replaces halves of characters, which no UTF-8 can hold. */
const plain = text => new TextDecoder("utf-8", { ignoreBOM: true }).decode(new TextEncoder().encode(text));

export const bytes = text => new TextEncoder().encode(text).length;

export const isName = name => [...name].length <= NAME_LENGTH && /^[^:\p{Cc}]+$/u.test(name);

/** Returns 128 random bits. Unlike `crypto.subtle`, this needs no TLS. */
export function randomId() {
  const parts = crypto.getRandomValues(new Uint32Array(4));
  return [...parts].map(part => part.toString(16).padStart(8, "0")).join("");
}
