// The box in which the person writes, and its draft.

import { $, isEnter, onSubmit } from "./dom.js";
import { faultOfSecret } from "./secret.js";
import { LINE_BYTES, bytes, joined, split } from "./session.js";
import { dismiss, notify } from "./status.js";
import { tab } from "./storage.js";
import { endsInFence } from "./words.js";

const box = $("text");

/** A keyboard on the screen has no Shift-Enter, so its Enter begins a new line. */
const isTouch = matchMedia("(hover: none) and (pointer: coarse)");

const isInCode = () => endsInFence(box.value.slice(0, box.selectionStart));

/** Returns the hint about the effect that Enter has now. */
function hint(isMultiline) {
  if (!isMultiline) return "Enter to send. In this room, each line is sent as a separate message.";
  if (isTouch.matches) return "Enter for a new line, @name to mention someone.";
  return isInCode()
    ? "Enter adds a line to the code block. Type ``` to end the block."
    : "Enter to send, Shift+Enter for a new line, @name to mention someone.";
}

/** Returns the reason why a message cannot be sent, or an empty text. */
function faultOf(text) {
  if (bytes(text) <= LINE_BYTES) return faultOfSecret(text);
  const [length, most] = [bytes(text), LINE_BYTES].map(count => count.toLocaleString("en"));
  return `This message is too long: ${length} bytes, but the limit is ${most}.`;
}

export class Composer {
  /** `onSend` gets the messages, and returns whether it has taken them. */
  constructor(onSend) {
    this.onSend = onSend;
    this.setMultiline(true);
    this.set(tab.get("draft") ?? "");
    box.addEventListener("input", () => this.onInput());
    box.addEventListener("keydown", event => {
      if (!isEnter(event) || event.shiftKey) return;
      if (this.isMultiline && (isTouch.matches || isInCode())) return;
      event.preventDefault();
      this.submit();
    });
    document.addEventListener("selectionchange", () => this.drawHint());
    onSubmit("form", () => this.submit());
  }

  /** Sets whether a message can have several lines. */
  setMultiline(isMultiline) {
    this.isMultiline = isMultiline;
    this.drawHint();
  }

  drawHint() {
    const text = hint(this.isMultiline);
    if ($("hint").textContent !== text) $("hint").textContent = text;
  }

  set(text) {
    box.value = text;
    this.onInput();
  }

  onInput() {
    tab.set("draft", box.value || null);
    box.style.height = "auto";
    if (box.value) box.style.height = `${box.scrollHeight}px`;
    this.drawHint();
  }

  /** Returns texts that were not sent to the box, after the draft. */
  giveBack(texts) {
    this.set([box.value, ...texts].filter(Boolean).join("\n"));
  }

  submit() {
    box.focus();
    const texts = this.isMultiline ? [joined(box.value)].filter(Boolean) : split(box.value);
    const fault = texts.map(faultOf).find(Boolean);
    if (fault) {
      notify(fault, { topic: "draft" });
    } else if (texts.length && this.onSend(texts)) {
      dismiss("draft");
      this.set("");
    }
  }
}
