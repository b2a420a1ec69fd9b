// Checks the rules of a session without a page, and returns what is wrong.

const { Session, joined, split, isName } = await import("/session.js");
const faults = [];
const same = (what, found, expected) => {
  const [one, other] = [found, expected].map(it => JSON.stringify(it));
  if (one !== other) faults.push(`${what}: ${one}, not ${other}`);
};
const texts = lines => lines.map(line => line.text);

const session = new Session(null);
same("a new session", session.hello("ann").hello.after, null);
for (const text of ["a", "b", "c"]) session.say("ann", text);
same("first", session.due(), [{ say: [1, "ann", "a"] }, { say: [2, "ann", "b"] }, { say: [3, "ann", "c"] }]);
same("nothing twice", session.due(), []);
session.onTaken(1, 10);
same("waits for the log", texts(session.waiting()), ["a", "b", "c"]);
same("a new connection", session.hello("ann").hello.after, 1);
same("again, with the same numbers", session.due(), [{ say: [2, "ann", "b"] }, { say: [3, "ann", "c"] }]);

same("the log", session.onLines(10, 12, [[10, "ann", "a"], [11, "ann", "b"]]).length, 2);
same("faster than the answer", texts(session.waiting()), ["c"]);
same("a repeated part of the log", session.onLines(11, 13, [[11, "ann", "b"], [12, "bob", "x"]]), [[12, "bob", "x"]]);
same("kept until the answer", texts(session.keep().outbox), ["b", "c"]);
same("the next slot", session.hello("ann").hello.next, 13);

const next = new Session(JSON.parse(JSON.stringify(session.keep())));
same("the next page", [next.hello("ann").hello.session, next.hello("ann").hello.after], [session.id, 1]);
next.say("bob", "d");
same("the stored lines first", [next.due().map(({ say }) => say[0]), next.needsHello()], [[2, 3], false]);
const third = new Session(JSON.parse(JSON.stringify(next.keep())));
same("lines of two pages", third.outbox.map(line => line.session), [session.id, session.id, next.id]);
next.onTaken(2, 11);
next.onTaken(2, 11);
same("an answer for a different session", next.onTaken(1, 12), null);
next.onTaken(3, null);
same("a new line needs its own session", [next.due(), next.needsHello()], [[], true]);
const own = next.hello("bob").hello;
same("which the nodes keep", [own.session === session.id, own.after], [false, 0]);
same("and numbers anew", next.due(), [{ say: [1, "bob", "d"] }]);
next.onTaken(1, 20);
same("nothing to keep", next.keep(), null);

const idle = next.id;
next.say("bob", "e");
same("no rest while a line waits", next.rest(), null);
next.due();
next.onTaken(2, 21);
same("a rest", [next.rest(), next.id === idle], [{ session: next.id }, false]);
same("nothing to forget", next.rest(), null);
same("after a rest", next.hello("bob").hello.after, null);
next.say("bob", "f");
same("a line after a rest", next.due(), [{ say: [1, "bob", "f"] }]);

const voter = new Session(null);
voter.log = "first";
for (const action of [{ vote: [1, 0] }, { ask: {} }, { hide: 0 }]) voter.act(action);
const sent = voter.due(0);
same("actions once on a connection", [sent.length, voter.due(0)], [3, []]);
same("an answer", [voter.onDone(sent[2].do[0]), voter.onDone(sent[2].do[0])], [{ hide: 0 }, null]);
const later = new Session(JSON.parse(JSON.stringify(voter.keep())));
const { after, log } = later.hello("ann").hello;
same("no line yet, and the same log", [after, log], [null, "first"]);
same("again, with the same ids", [later.expire(60_000), later.due(60_000)], [[], sent.slice(0, 2)]);
same("a question that the cluster may have forgotten", later.expire(600_000), [{ ask: {} }]);

const twice = new Session(null);
twice.hello("ann");
twice.onLines(0, 3, []);
for (const text of ["ok", "ok"]) twice.say("ann", text);
twice.due();
twice.onTaken(1, 3);
twice.onLines(3, 4, [[3, "ann", "ok"]]);
same("an equal line that was answered", twice.waiting().map(line => line.number), [2]);

const many = new Session(null);
many.hello("ann");
for (let line = 0; line < 50; line += 1) many.say("ann", "x");
same("a few at a time", many.due().length, 20);
many.onTaken(1, 0);
same("and then the next", many.due(), [{ say: [21, "ann", "x"] }]);

same("lines", split("a\r\nb\u2028\n \u001b[2J\tc\ud800"), ["a", "b", " [2J\tc\ufffd"]);
same("one message", [joined("\n \n a\r\n\n\u202eb\u200f \n"), joined(" \n ")], [" a\n\nb\u200f", ""]);
same("names", ["", "a:b", "a\nb", "x".repeat(33), "😀".repeat(32)].map(isName), [false, false, false, false, true]);
return faults;
