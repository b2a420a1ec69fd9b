// Records the port of each socket and each plain request with which the page tries to connect.
// The page's clock stops, so that a timeout expires only when a test adds to `attempts.skipped`.

const attempts = { sockets: [], requests: [], skipped: 0 };
window.attempts = attempts;
const portOf = address => Number(new URL(address).port);

const stoppedAt = performance.now();
performance.now = () => stoppedAt + attempts.skipped;

window.WebSocket = class extends WebSocket {
  constructor(address) {
    super(address);
    attempts.sockets.push(portOf(address));
    attempts.socket = this;
  }
};

const request = fetch.bind(window);
window.fetch = (address, options) => {
  attempts.requests.push(portOf(address));
  return request(address, options);
};
