// The moderator's part of the page: the dialog of a line, the switches, and the pinned notice.

import { $, onSubmit } from "./dom.js";
import { Names, ownerOf } from "./names.js";
import { faultOfSecret } from "./secret.js";
import { bytes, split } from "./session.js";
import { ofNames, quoted } from "./texts.js";
import { ownClaims } from "./users.js";
import { words } from "./words.js";

const NOTICE_BYTES = 1000;

/** The checkboxes of the room's settings, and the actions that change them. */
const SWITCHES = [
  { id: "close-room", setting: "closed", action: "close_room" },
  { id: "restrict-polls", setting: "polls_restricted", action: "restrict_polls" },
];

const OWN_BROWSER = "This message is from your own browser.";

/** Returns the rows of all names of the browser that has a claim; none if the name was freed. */
function rowsOfBrowser(rows, claim) {
  const row = rows.find(it => it.claim === claim);
  return row ? rows.filter(it => ownerOf(it) === ownerOf(row)) : [];
}

/** Returns which names an action on a line's author reaches. `rows` is null until they are known. */
function ofReach({ name, claim }, rows) {
  if (!Number.isInteger(claim)) return `${quoted(name)} posted without a reserved name, so no other name is affected.`;
  if (!rows) return "Looking up the author's other names…";
  if (!rows.length) {
    return `The name ${quoted(name)} has been freed, so its browser is unknown and cannot be blocked. ` +
      "Messages, polls and votes under the author's other names will remain. To hide them, select " +
      "those names under “Moderate”.";
  }
  return `This affects ${rows.length > 1 ? "" : "only "}${ofNames(rows.map(row => row.name))}. ` +
    "It does not affect any name of the author that has been freed.";
}

export class Moderation {
  /** `on.act` submits an action, and `on.send` sends a message. */
  constructor(on) {
    this.names = new Names({ ...on, listed: rows => this.onNames(rows) });
    /** The line that the dialog shows. */
    this.line = null;
    /** The rows of the names of the author's browser; null until they are known. */
    this.authorRows = null;
    this.isModerator = false;
    /** The blocked names in the last report, as one text. */
    this.blocked = "";
    /** The actions that have no answer yet. */
    this.waiting = [];
    this.settings = { closed: false, polls_restricted: false, notice: "" };
    onSubmit("hiding-form", () => {
      const { slot } = this.line;
      // The block comes first, so that the author adds no line after the hiding.
      if ($("block-author").checked) on.act({ block_author: slot });
      on.act($("hide-author").checked ? { hide_author: slot } : { hide: slot });
      $("hiding").close();
    });
    $("hiding").addEventListener("close", () => {
      if ($("hiding").open) return;
      for (const id of ["hiding-text", "hiding-author", "hiding-reach"]) $(id).textContent = "";
    });
    $("hide-author").onchange = $("block-author").onchange = () => {
      this.names.load();
      this.drawReach();
    };
    $("manage").onclick = () => {
      $("notice").value = this.settings.notice;
      $("manage-status").textContent = "";
      $("managing").showModal();
      this.names.open();
    };
    const submit = action => {
      this.showStatus("Waiting for the server…", false);
      on.act(action);
    };
    for (const { id, action } of SWITCHES) $(id).onchange = () => submit({ [action]: $(id).checked });
    onSubmit("notice-form", () => {
      const pin = split($("notice").value).join(" ").trim();
      const fault =
        bytes(pin) > NOTICE_BYTES ? `Notices are limited to ${NOTICE_BYTES} bytes.` : faultOfSecret(pin);
      if (fault) this.showStatus(fault, true);
      else submit({ pin });
    });
    $("unpin").onclick = () => {
      $("notice").value = "";
      submit({ pin: "" });
    };
  }

  /** Asks whether to hide this line. A moderator can also act on its author. */
  confirm(line) {
    this.line = line;
    $("hiding-text").textContent = line.text;
    $("hiding-text").classList.remove("soft");
    $("hiding-text").style.height = "";
    $("hide").textContent = "Hide";
    $("hiding-author").textContent = line.name;
    $("hiding-more").hidden = !this.isModerator;
    $("hide-author").checked = $("block-author").checked = false;
    this.authorRows = null;
    this.drawReach();
    $("hiding").showModal();
  }

  onNames(rows) {
    if (!$("hiding").open || !Number.isInteger(this.line.claim)) return;
    this.authorRows = rowsOfBrowser(rows, this.line.claim);
    this.drawReach();
  }

  /** Shows whom the checked options affect. */
  drawReach() {
    const { line, authorRows } = this;
    const blocks = $("block-author").checked, isWide = blocks || $("hide-author").checked;
    $("hiding-reach").textContent = isWide ? ofReach(line, authorRows) : "";
    $("hiding-reach").className = authorRows?.length === 0 ? "error" : "soft";
    const own = ownClaims();
    const isOwn = (authorRows ?? [line]).some(it => own.includes(it.claim));
    const effect = blocks ? " If you block it, you can no longer post or vote here." : "";
    $("hiding-own").textContent = isWide && isOwn ? OWN_BROWSER + effect : "";
  }

  /** Removes the line from the dialog if it is hidden. A moderator can still act on its author. */
  remove(isHidden) {
    if (!$("hiding").open || !isHidden(this.line)) return;
    if (!this.isModerator) {
      $("hiding").close();
      return;
    }
    const quote = $("hiding-text");
    // The controls below the text must stay in place.
    quote.style.height = `${quote.offsetHeight}px`;
    quote.textContent = "This message is already hidden.";
    quote.classList.add("soft");
    $("hide").textContent = "Apply";
  }

  onYou({ moderator, blocked }) {
    // "Free" must know about the blocks of other moderators.
    if (String(blocked) !== this.blocked && !this.names.isBusy) this.names.load();
    // Another moderator may have freed the author's name.
    else if ($("hiding").open && this.authorRows) this.names.load();
    this.blocked = String(blocked);
    this.isModerator = moderator;
    document.body.classList.toggle("moderator", moderator);
    $("manage").hidden = !moderator;
    if (!moderator) $("managing").close();
    this.drawAsk();
  }

  onSettings(settings) {
    this.settings = settings;
    this.drawSwitches();
    this.drawAsk();
    $("pinned").hidden = $("unpin").hidden = !settings.notice;
    $("pinned-text").replaceChildren(words(settings.notice));
    $("closed").hidden = !settings.closed;
  }

  /** Shows the outcome of an action in the open dialog, which covers the page's notices. */
  onDone(text, isRefused) {
    if (!$("managing").open) return;
    // The success of a later part of a long list must not replace a refusal.
    const showsRefusal = this.names.isBusy && $("manage-status").classList.contains("error");
    if (isRefused || !showsRefusal) this.showStatus(text, isRefused);
  }

  showStatus(text, isError) {
    $("manage-status").className = isError ? "error" : "soft";
    $("manage-status").textContent = text;
  }

  setWaiting(actions) {
    this.waiting = actions;
    this.names.setBusy(actions.length > 0);
    this.drawSwitches();
  }

  /** Draws a switch as neither on nor off while its change waits. */
  drawSwitches() {
    for (const { id, setting, action } of SWITCHES) {
      const wanted = this.waiting.findLast(it => action in it)?.[action];
      $(id).checked = wanted ?? this.settings[setting];
      $(id).indeterminate = wanted !== undefined;
    }
  }

  drawAsk() {
    $("ask").hidden = this.settings.polls_restricted && !this.isModerator;
  }
}
