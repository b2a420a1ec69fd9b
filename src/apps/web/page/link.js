// The connection: a socket to this gateway, or to another one if this one does not answer.

/** A gateway that sends nothing for this time is gone. A living one sends something every 2 s. */
const SILENCE = 5000;

/** The first and the longest pause between two attempts. */
const PAUSE = [100, 5000];

export class Link {
  /** `on.open`, `on.message` and `on.lost` are called when these things happen. */
  constructor(on) {
    this.on = on;
    this.gateways = [location.host];
    this.at = 0;
    this.attempts = 0;
    this.open();
    this.watch = setInterval(() => {
      if (this.socket && Date.now() - this.heardAt > SILENCE) this.lose();
    }, 1000);
  }

  /** Adds the addresses of other gateways. */
  learn(others) {
    this.gateways = [...new Set([...this.gateways, ...others])];
  }

  open() {
    clearTimeout(this.retry);
    const scheme = location.protocol === "https:" ? "wss" : "ws";
    const socket = new WebSocket(`${scheme}://${this.gateways[this.at]}/socket`);
    this.socket = socket;
    this.heardAt = Date.now();
    socket.onopen = () => this.on.open();
    socket.onclose = () => this.lose();
    socket.onmessage = ({ data }) => {
      this.heardAt = Date.now();
      this.attempts = 0;
      this.on.message(JSON.parse(data));
    };
  }

  /** Gives the connection up, and tries the next gateway after a pause. */
  lose() {
    this.drop();
    this.on.lost();
    // The first attempt is for the same gateway: perhaps only the network was away.
    if (this.attempts > 0) this.at = (this.at + 1) % this.gateways.length;
    const round = Math.floor(this.attempts / this.gateways.length);
    const pause = Math.min(PAUSE[0] * 2 ** round, PAUSE[1]) * (0.5 + Math.random() / 2);
    this.attempts += 1;
    this.retry = setTimeout(() => this.open(), pause);
  }

  drop() {
    const { socket } = this;
    if (!socket) return;
    this.socket = null;
    socket.onopen = socket.onclose = socket.onmessage = null;
    socket.close();
  }

  /** Tries again now, if there is no connection. */
  hurry() {
    if (!this.socket) this.open();
  }

  send(message) {
    if (this.socket?.readyState === WebSocket.OPEN) this.socket.send(JSON.stringify(message));
  }

  /** Ends the connection for good. */
  close() {
    clearInterval(this.watch);
    clearTimeout(this.retry);
    this.drop();
  }
}
