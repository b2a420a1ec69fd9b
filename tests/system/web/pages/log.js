// Checks how lines are drawn, and returns what is wrong. The page's zone is that of Kathmandu.

const { Log } = await import("/log.js");
const { learnNames, words } = await import("/words.js");
const faults = [];
const same = (what, found, expected) => {
  const [one, other] = [found, expected].map(it => JSON.stringify(it));
  if (one !== other) faults.push(`${what}: ${one}, not ${other}`);
};

for (const [text, expected] of [
  ["(see http://a.example/x_(y)), ok", ["A http://a.example/x_(y)"]],
  ["javascript:alert(1) data:text/html,x xhttp://a.example http://", []],
  ["https://bank.example@other.example/", []],
  ["http://a.example/\u200fx<b>", ["A http://a.example/"]],
  ["@ANN lee, @annlee @ann @ann leek", ["MARK @ANN lee", "MARK @annlee", "STRONG @ann", "STRONG @ann"]],
  ["me@ann.example <i>@bob.</i>", ["STRONG @bob"]],
]) {
  const element = words(text, "Ann Lee");
  same(text, [...element.children].map(it => `${it.tagName} ${it.textContent}`), expected);
  same("all of the text", element.textContent, text);
}
same("a name is no pattern", words("@a(+ @aa", "a(+").innerHTML, "<mark>@a(+</mark> <strong>@aa</strong>");

learnNames(["Bob van Dyke", "小明明", "小明 Lee"]);
for (const [text, expected] of [
  ["作业在https://example.org/hw1，明天交", ["A https://example.org/hw1"]],
  ["https://a.example/hw1を見て、https://a.example/wiki/北京。", ["A https://a.example/hw1", "A https://a.example/wiki/北京"]],
  ["请@小明看一下@小明明看 @小明 lee", ["MARK @小明", "STRONG @小明明", "STRONG @小明 lee"]],
  ["@bob van dyke, @Bob van", ["STRONG @bob van dyke", "STRONG @Bob"]],
  ["`a  @小明` ``b`c`` *d* `e\nf`", ["CODE a  @小明", "CODE b`c"]],
  ["so:\n```py\n  if `a`:\n\n\thttp://a.example\n```\n``` open", ["CODE   if `a`:\n\n\thttp://a.example"]],
]) {
  same(text, [...words(text, "小明").children].map(it => `${it.tagName} ${it.textContent}`), expected);
}
const { fontFamily, whiteSpace } = getComputedStyle(document.body.appendChild(words("`a`")).lastElementChild);
same("the looks of code", [fontFamily.endsWith("monospace"), whiteSpace], [true, "break-spaces"]);

// Midnight in Kathmandu is 18:15 in UTC.
const log = new Log({ scroll() {} });
const line = (slot, time) => ({ slot, name: "ann", text: "x", time: Date.parse(`2026-10-05T${time}Z`) });
const slots = selector => [...document.querySelectorAll(selector)].map(it => Number(it.id));
log.add(4, 9, [line(4, "18:14"), line(6, "18:15"), line(8, "18:15")], true);
same("days", slots("li:has(.day)"), [4, 6]);
same("one head for a name and a minute", slots(".joined"), [8]);
log.add(0, 4, [line(1, "09:00")], false);
same("days after older lines", slots("li:has(.day)"), [1, 6]);
log.mark(5);
log.remove(it => it.slot === 6);
same("after a hidden line", [slots("li:has(.day)"), slots("li:has(.unread)"), slots(".joined")], [[1, 8], [8], []]);
log.add(20, 21, [line(20, "19:00")], true);
same("no gap", slots("#lines li"), [1, 4, 8]);
return faults;
