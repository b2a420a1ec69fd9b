// Visitors with fresh secrets take a name each, write, vote in poll 1 and ask. Returns the refusals
// other than that of the limit of open polls.

const { randomId } = await import("./session.js");
const [VISITORS, TOGETHER] = [300, 20];
const faults = [];

async function visit(number) {
  const socket = new WebSocket(new URL("socket", location.href).href.replace("http", "ws"));
  const name = `troll ${number}`;
  const call = (message, ...kinds) => new Promise(resolve => {
    socket.onmessage = ({ data }) => {
      const answer = JSON.parse(data);
      if (kinds.some(kind => answer[kind])) resolve(answer);
    };
    socket.send(JSON.stringify(message));
  });
  const act = async action => (await call({ do: [randomId(), action] }, "done")).done[1];
  await new Promise(resolve => { socket.onopen = resolve; });
  await call({ hello: { page: 1, session: randomId(), name: "", secret: randomId() } }, "you");
  const refusals = [
    (await call({ name }, "you")).you.sorry,
    (await call({ say: [1, name, `rude line ${number}`] }, "taken", "refused")).refused,
    await act({ vote: [1, 1] }),
    // Half of the polls end at once, and become results.
    await act({ ask: { question: `rude poll ${number}`, seconds: number % 2 ? 1 : 3600 } }),
  ];
  faults.push(...refusals.filter(why => why && !why.includes("open polls")));
  socket.send('"bye"');
  socket.close();
}

const visitInTurn = async first => {
  for (let number = first; number < VISITORS; number += TOGETHER) await visit(number);
};
Promise.all(Array.from({ length: TOGETHER }, (_, first) => visitInTurn(first)))
  .catch(error => faults.push(String(error)))
  .then(() => { window.floodFaults = faults; });
return [];
