// The connection: a socket to this gateway, or to another one if this one does not answer.

/** The time without a message after which a gateway is gone; a living one sends one every 2 s. The
 * time doubles with each timeout of that gateway, up to the second value: the link may be very slow. */
const SILENCE = [5000, 20_000];

/** The first and the longest pause between two attempts. */
const PAUSE = [100, 5000];

/** The age at which a connection resets the backoff. */
const STABLE = 2000;

/** The time after a failed socket during which a plain request precedes each attempt. Firefox delays
 * a socket longer with each earlier failure, and forgets the failures after a minute. After this time,
 * a socket is tried regardless, because a proxy may block only the plain request. */
const PROBING = 75_000;

/** The socket of the gateway that served the page, also under a sub-path. */
const OWN = new URL("socket", location.origin + location.pathname).href;

/** Returns the socket of another gateway, which is given as `HOST:PORT` or as a page's address. */
function socketOf(other) {
  const page = other.includes("://") ? other : `${location.protocol}//${other}`;
  return `${page.replace(/\/$/, "")}/socket`;
}

/** Returns the record of a gateway. `failedAt` is the time at which a socket last failed to open. */
const gatewayAt = address => ({ address, silence: SILENCE[0], failedAt: -Infinity });

/** Sends a plain request to the address of a socket. Returns the status and the text of the
 * response, or `null` if there is none. A response from a different origin has the status 0. */
async function probe(address, signal) {
  try {
    // This POST carries the page's origin, as the request for a socket does.
    const request = { method: "POST", mode: "no-cors", referrerPolicy: "origin", signal };
    const response = await fetch(address, request);
    const isText = response.headers.get("content-type")?.startsWith("text/plain");
    return { status: response.status, text: isText ? (await response.text()).trim() : "" };
  } catch {
    return null;
  }
}

export class Link {
  /** `on.open`, `on.message` and `on.lost` are called when these things happen. `on.refused` gets
   * the status and the text of the HTTP answer that explains failed attempts, or `null`. */
  constructor(on) {
    this.on = on;
    this.gateways = [gatewayAt(OWN)];
    this.gateway = this.gateways[0];
    this.attempts = 0;
    /** Aborts the present attempt or connection. It is `null` during a pause. */
    this.attempt = null;
    setInterval(() => {
      const { gateway } = this;
      if (!this.attempt || performance.now() - this.heardAt < gateway.silence) return;
      gateway.silence = Math.min(2 * gateway.silence, SILENCE[1]);
      // A second attempt at a machine that is unplugged would cost another timeout.
      this.retryAt(this.nextGateway());
    }, 1000);
  }

  /** Adds the addresses of other gateways. */
  learn(others) {
    for (const address of others.map(socketOf)) {
      if (!this.gateways.some(it => it.address === address)) this.gateways.push(gatewayAt(address));
    }
  }

  /** Opens a new connection, in place of the present one. */
  open() {
    this.close();
    this.isClosed = false;
    this.attempt = new AbortController();
    this.heardAt = performance.now();
    if (this.heardAt - this.gateway.failedAt < PROBING) this.probeAndConnect();
    else this.connect(() => this.lose());
  }

  /** Opens a socket only if the gateway responds to a plain request. */
  async probeAndConnect() {
    const { signal } = this.attempt;
    const response = await probe(this.gateway.address, signal);
    if (signal.aborted) return;
    const fail = () => {
      // A browser hides why a socket fails, so the response must explain it.
      if (this.gateway.address === OWN) this.on.refused(response);
      this.lose();
    };
    // A server error means that the gateway is full, or that it is down behind its proxy.
    if (response && response.status < 500) this.connect(fail);
    else fail();
  }

  /** Opens a socket. Calls `onFailure` if the socket closes before it has opened. */
  connect(onFailure) {
    const { gateway } = this;
    try {
      this.socket = new WebSocket(gateway.address.replace(/^http/, "ws"));
    } catch {
      // A page with TLS must not connect to a gateway without it.
      this.lose();
      return;
    }
    const openedAt = performance.now();
    this.heardAt = openedAt;
    // The attempt counts as failed until the socket opens, which also covers a timeout.
    gateway.failedAt = openedAt;
    this.socket.onclose = onFailure;
    this.socket.onopen = () => {
      gateway.failedAt = -Infinity;
      this.socket.onclose = () => this.lose();
      this.on.open();
    };
    this.socket.onmessage = ({ data }) => {
      this.heardAt = performance.now();
      if (this.heardAt - openedAt > STABLE) this.attempts = 0;
      if (this.heardAt - openedAt > 2 * SILENCE[1]) gateway.silence = SILENCE[0];
      this.on.message(JSON.parse(data));
    };
  }

  /** Opens a connection after the longest pause. */
  openLater() {
    this.retry = setTimeout(() => this.open(), PAUSE[1] * (0.5 + Math.random() / 2));
  }

  /** Gives the connection up, and tries again after a pause. */
  lose() {
    // The first attempt is for the same gateway: perhaps only the network was away.
    this.retryAt(this.attempts === 0 ? this.gateway : this.nextGateway());
  }

  nextGateway() {
    return this.gateways[(this.gateways.indexOf(this.gateway) + 1) % this.gateways.length];
  }

  retryAt(gateway) {
    this.drop();
    this.on.lost();
    this.gateway = gateway;
    const round = Math.floor(this.attempts / this.gateways.length);
    const pause = Math.min(PAUSE[0] * 2 ** round, PAUSE[1]) * (0.5 + Math.random() / 2);
    this.attempts += 1;
    this.retry = setTimeout(() => this.open(), pause);
  }

  drop() {
    this.attempt?.abort();
    this.attempt = null;
    const { socket } = this;
    if (!socket) return;
    this.socket = null;
    socket.onopen = socket.onclose = socket.onmessage = null;
    socket.close();
  }

  /** Tries again now, if the connection is lost. */
  hurry() {
    if (!this.attempt && !this.isClosed) this.open();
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
