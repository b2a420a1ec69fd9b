// Helpers for the document. Users' text enters it only as text nodes.

const COLOURS = 6;

export const $ = id => document.getElementById(id);

export function make(name, properties, ...children) {
  const element = Object.assign(document.createElement(name), properties);
  element.append(...children);
  return element;
}

export const button = (className, textContent, onclick) =>
  make("button", { type: "button", className, textContent, onclick });

/** Returns a name in its colour, which is the same on every page. */
export function person(name) {
  let sum = 0;
  for (const char of name) sum = (sum * 31 + char.codePointAt(0)) % 9973;
  return make("b", { className: `n${1 + (sum % COLOURS)}`, textContent: name, dir: "auto" });
}

/** Returns the nodes that stand before a name: the mark of a moderator, or none. */
export const badge = isModerator =>
  (isModerator ? [make("span", { className: "badge" }, "Moderator"), " "] : []);

const overflow = new ResizeObserver(entries => {
  for (const { target } of entries) {
    if (target.scrollHeight > target.clientHeight + 1) target.tabIndex = 0;
    else target.removeAttribute("tabindex");
  }
});

/** Lets the keyboard reach an element while its content is too high for it. */
export const focusableIfScrolls = element => overflow.observe(element);

/** Whether a key press is an Enter, other than one that ends the composition of a character. Safari
 * reports such an Enter only by its key code. */
export const isEnter = event => event.key === "Enter" && !event.isComposing && event.keyCode !== 229;

export const isTextField = element => element.matches("textarea, input:not([type=checkbox])");

/** Whether the person is in the middle of a text. Nothing that arrives may take the focus then,
 * because the rest of the text would go elsewhere. */
export function isTyping() {
  const element = document.activeElement;
  return Boolean(element && isTextField(element) && element.value);
}

/** Calls `handler` in place of the browser's own submission of a form. */
export function onSubmit(id, handler) {
  $(id).addEventListener("submit", event => {
    event.preventDefault();
    handler(event);
  });
}
