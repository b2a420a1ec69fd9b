// The connection: a socket to this gateway, or to another one if this one does not answer.

/** The time without a message after which a gateway is gone; a living one sends one every 2 s. The
 * time doubles after each timeout, up to the second value, because the link may be very slow. */
const SILENCE = [5000, 20_000];

/** The first and the longest pause between two attempts. */
const PAUSE = [100, 5000];

/** The age at which a connection resets the backoff. */
const STABLE = 2000;

/** The socket of the gateway that served the page, also under a sub-path. */
const OWN = new URL("socket", location.origin + location.pathname).href;

/** Returns the socket of another gateway, which is given as `HOST:PORT` or as a page's address. */
function socketOf(other) {
  const page = other.includes("://") ? other : `${location.protocol}//${other}`;
  return `${page.replace(/\/$/, "")}/socket`;
}

export class Link {
  /** `on.open`, `on.message` and `on.lost` are called when these things happen. `on.refused` gets
   * the status and the text of the HTTP answer that explains failed attempts, or `null`. */
  constructor(on) {
    this.on = on;
    this.gateways = [OWN];
    this.at = 0;
    this.attempts = 0;
    this.silence = SILENCE[0];
    setInterval(() => {
      if (!this.socket || performance.now() - this.heardAt < this.silence) return;
      this.silence = Math.min(2 * this.silence, SILENCE[1]);
      this.lose();
    }, 1000);
  }

  /** Adds the addresses of other gateways. */
  learn(others) {
    this.gateways = [...new Set([...this.gateways, ...others.map(socketOf)])];
  }

  /** Opens a new connection, in place of the present one. */
  open() {
    this.close();
    this.isClosed = false;
    try {
      this.socket = new WebSocket(this.gateways[this.at].replace(/^http/, "ws"));
    } catch {
      // A page with TLS must not connect to a gateway without it.
      this.lose();
      return;
    }
    const openedAt = performance.now();
    this.heardAt = openedAt;
    this.socket.onopen = () => this.on.open();
    this.socket.onclose = () => this.lose();
    this.socket.onmessage = ({ data }) => {
      this.heardAt = performance.now();
      if (this.heardAt - openedAt > STABLE) this.attempts = 0;
      if (this.heardAt - openedAt > 2 * SILENCE[1]) this.silence = SILENCE[0];
      this.on.message(JSON.parse(data));
    };
  }

  /** Opens a connection after the longest pause. */
  openLater() {
    this.retry = setTimeout(() => this.open(), PAUSE[1] * (0.5 + Math.random() / 2));
  }

  /** Gives the connection up, and tries the next gateway after a pause. */
  lose() {
    this.drop();
    this.on.lost();
    // The first attempt is for the same gateway: perhaps only the network was away.
    if (this.attempts > 0) this.at = (this.at + 1) % this.gateways.length;
    if (this.attempts > 0 && this.at === 0) this.diagnose();
    const round = Math.floor(this.attempts / this.gateways.length);
    const pause = Math.min(PAUSE[0] * 2 ** round, PAUSE[1]) * (0.5 + Math.random() / 2);
    this.attempts += 1;
    this.retry = setTimeout(() => this.open(), pause);
  }

  /** Repeats the request without a socket, because a browser hides why a socket was refused. A POST
   * carries the page's origin, as the request for a socket does. */
  async diagnose() {
    try {
      const signal = AbortSignal.timeout(SILENCE[1]);
      const answer = await fetch(OWN, { method: "POST", referrerPolicy: "same-origin", signal });
      const isText = answer.headers.get("content-type")?.startsWith("text/plain");
      this.on.refused({ status: answer.status, text: isText ? (await answer.text()).trim() : "" });
    } catch {
      this.on.refused(null);
    }
  }

  drop() {
    const { socket } = this;
    if (!socket) return;
    this.socket = null;
    socket.onopen = socket.onclose = socket.onmessage = null;
    socket.close();
  }

  /** Tries again now, if the connection is lost. */
  hurry() {
    if (!this.socket && !this.isClosed) this.open();
  }

  send(message) {
    if (this.socket?.readyState === WebSocket.OPEN) this.socket.send(JSON.stringify(message));
  }

  /** Ends the connection, until the next call of `open`. */
  close() {
    this.isClosed = true;
    clearTimeout(this.retry);
    this.drop();
  }
}
