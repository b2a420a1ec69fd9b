// The identity of the person: the join code, the name, and the secret that owns the name.

import { $, isTyping, make, onSubmit } from "./dom.js";
import { dropOfferedCodes, takeLink, useOfferedCode } from "./fragment.js";
import { isPartOfKey } from "./secret.js";
import { bytes, isName, randomId } from "./session.js";
import { dismiss, notify } from "./status.js";
import { browser, isBlocked, tab } from "./storage.js";
import { quoted } from "./texts.js";
import { earlierUsers, recordSignOut } from "./users.js";
import { folded } from "./words.js";

/** The maximum size of a new name. The poll service, which lists who is here, takes no longer one. */
const NAME_BYTES = 64;

/** The interval at which a dialog that waits for the end of typing checks again. */
const TYPING_CHECK = 200;

const WAITING = "Waiting for the server…";

const BAD_KEY = "This sign-in key is incomplete or mistyped. Copy all of it again.";

const NEW_CODE = "The join code for this room has changed.";

/** Returns the reason why a name cannot be chosen, or an empty text. */
function faultOfName(name) {
  if (isPartOfKey(name)) return BAD_KEY;
  if (!isName(name)) return "Names must be 1 to 32 characters long, with no colons or line breaks.";
  return bytes(name) > NAME_BYTES
    ? `This name is too long: ${bytes(name)} bytes, but the limit is ${NAME_BYTES}. Shorten it.`
    : "";
}

export class Entry {
  /** `on.send` sends a message, and `on.reconnect` begins a connection with a new `hello`.
   * `on.change` is called when `you` has changed, and `on.signedOut` in each tab when the person has
   * signed out. */
  constructor(on) {
    this.on = on;
    takeLink();
    this.room = {};
    /** The last report of the gateway; until then, what the browser remembers. */
    this.you = { name: browser.get("name"), moderator: Boolean(browser.get("moderator")) };
    /** The name that waits for its answer. It outlasts a reload, as messages do. */
    this.claim = tab.get("claim");
    /** The moderator secret that waits for its answer. */
    this.secret = null;
    /** The name and the secret of a pasted sign-in key. They are stored only if they are right. */
    this.key = null;
    /** The action for which the dialog asks for a name, if any. */
    this.onNamed = null;
    /** Whether the claim is for a new log, in which the name owns nothing until the answer. */
    this.isReclaiming = false;
    addEventListener("hashchange", () => takeLink() && on.reconnect());
    for (const key of ["name", "secret", "code"]) browser.watch(key, on.reconnect);
    browser.watch("moderator", () => (browser.get("moderator") ? on.reconnect() : this.stopModerating()));
    $("me").onclick = () => this.open();
    $("naming").addEventListener("close", () => {
      if ($("naming").open) return;
      const { onNamed } = this;
      this.onNamed = null;
      // The field may hold a sign-in key.
      $("name").value = "";
      this.cancelKey();
      if (!this.claim) return;
      // A claim may be on its way, so it cannot be canceled. The action that needs it is queued too.
      this.reportQueuedName();
      onNamed?.();
    });
    $("name-cancel").addEventListener("click", () => this.you.name || tab.set("reads", true));
    $("copy").onclick = () => this.copyKey();
    // A double click or a long press selects only one word, which may be the secret.
    $("sign-in-key").onclick = () => $("sign-in-key").select();
    $("sign-in-key").oncopy = event => {
      event.clipboardData.setData("text/plain", $("sign-in-key").value);
      event.preventDefault();
    };
    browser.watch("signed-out", on.signedOut);
    $("sign-out").onclick = () => {
      recordSignOut();
      // The next person gets a new secret, so that the sign-in key of this person is not theirs.
      for (const key of ["name", "moderator", "read"]) browser.set(key, null);
      browser.set("secret", randomId());
      browser.set("signed-out", randomId());
      on.signedOut();
    };
    $("stop-moderating").onclick = () => {
      browser.set("moderator", null);
      this.stopModerating();
      $("naming").close();
    };
    onSubmit("entering-form", () => this.enter());
    onSubmit("naming-form", () => this.choose($("name").value.trim()));
    onSubmit("moderator-form", () => {
      this.secret = $("moderator").value.trim();
      $("moderator").value = "";
      $("moderator-error").textContent = WAITING;
      on.send({ moderate: this.secret });
    });
    // Nothing works without the code.
    $("entering").addEventListener("close", () => this.askForCode());
    if (this.claim && this.you.name) this.reportQueuedName();
    this.draw();
  }

  reportQueuedName() {
    notify(`Your request for the name ${quoted(this.claim)} is queued.`, { topic: "name" });
  }

  /** Returns the fields of `hello` that identify the person. */
  credentials() {
    if (!browser.get("secret")) browser.set("secret", randomId());
    const [name, secret, code, pass] = ["name", "secret", "code", "pass"].map(it => browser.get(it));
    this.isGreeted = this.hasAnswer = false;
    return { name: name ?? "", secret, ...this.key, code, pass, earlier_users: earlierUsers() };
  }

  /** Returns the name for a new message: the person's own, or else the one that waits for its
   * answer. */
  name() {
    return this.you.name || this.claim;
  }

  /** Whether messages must wait, because the person does not own their name yet. */
  awaitsName() {
    return this.isReclaiming || Boolean(this.claim && !this.you.name);
  }

  setClaim(name) {
    this.claim = name;
    tab.set("claim", name);
    this.draw();
  }

  /** Gives up the moderator's rights at once, also during an outage. */
  stopModerating() {
    this.secret = null;
    this.you = { ...this.you, moderator: false };
    this.draw();
    this.on.change();
    this.on.reconnect();
  }

  enter() {
    browser.set("code", $("code").value.trim());
    $("code-error").textContent = "Checking…";
    this.on.reconnect();
  }

  /** Handles a refusal at the entrance. Returns whether the page should try again by itself. */
  onLocked({ why, text }) {
    if (why === "busy" || why === "login") {
      if ($("entering").open) $("code-error").textContent = text;
      else notify(text, { topic: "locked" });
      return true;
    }
    if (useOfferedCode()) {
      this.on.reconnect();
      return false;
    }
    // Each reload would repeat a wrong code, and count as a guess.
    browser.set("code", null);
    // Only an earlier admission leaves a pass, so the code was right then.
    const cause = why === "wrong" && browser.get("pass") ? NEW_CODE : text;
    browser.set("pass", null);
    this.isLocked = true;
    $("code-error").textContent = why === "wrong" ? cause : "";
    if ($("entering").open) $("code").select();
    else notify(cause, { topic: "locked", action: "Enter the code", onAction: () => this.askForCode() });
    this.askForCodeAfterTyping();
    return false;
  }

  askForCode() {
    if (!this.isLocked || $("entering").open) return;
    dismiss("locked");
    $("entering").showModal();
    $("code").select();
  }

  askForCodeAfterTyping() {
    const waits = this.isLocked && !$("entering").open && isTyping();
    if (waits) setTimeout(() => this.askForCodeAfterTyping(), TYPING_CHECK);
    else this.askForCode();
  }

  onRoom(room) {
    this.room = room;
    this.isLocked = false;
    dropOfferedCodes();
    $("entering").close();
    $("code").value = "";
    dismiss("locked");
    browser.set("pass", room.pass ?? null);
    this.draw();
    if (this.isGreeted) return;
    this.isGreeted = true;
    this.secret ??= browser.get("moderator");
    if (this.secret && room.moderation) this.on.send({ moderate: this.secret });
    else this.secret = null;
    if (this.claim && !room.login) this.on.send({ name: this.claim });
  }

  /** Claims the name again, because the new log does not know its owner. */
  onAnew() {
    this.claim ??= browser.get("name");
    this.isReclaiming = Boolean(this.claim) && !this.room.login;
  }

  /** Handles a report, which answers `hello`, `moderate` and `name` in this order, or is news. */
  onYou(you) {
    const [before, isFirst] = [this.you, !this.hasAnswer];
    // The secret is checked after `hello`. Until then, a reconnect must not end the moderator's work.
    this.you = isFirst && this.secret ? { ...you, moderator: before.moderator } : you;
    this.hasAnswer = true;
    if (this.key && you.name) browser.set("secret", this.key.secret);
    if (you.name && !this.room.login) browser.set("name", you.name);
    if (you.name && !before.name) dismiss("name");
    const isClaimed = you.name && this.claim &&
      (you.name !== before.name || folded(you.name) === folded(this.claim));
    const isAnswer = this.secret && (you.moderator || you.sorry);
    const isDemoted = before.moderator && !you.moderator;
    if (this.key) this.onKey(you);
    else if (!isFirst && (isAnswer || isDemoted)) this.onModerate(you, before);
    else if (this.claim && (isClaimed || (you.sorry && !isFirst))) this.onClaim(isClaimed);
    else if (!you.name && !this.claim && (before.name || !this.wasAsked)) this.onNameless(you);
    // Another tab has chosen the name.
    else if (you.name && !before.name) $("naming").close();
    this.draw();
    this.on.change();
  }

  onModerate({ moderator, sorry }, before) {
    browser.set("moderator", moderator ? this.secret : null);
    this.secret = null;
    $("moderator-error").textContent = "";
    if (moderator && before.moderator) return;
    if (moderator) $("naming").close();
    else if ($("naming").open) $("moderator-error").textContent = sorry;
    else notify(sorry);
  }

  onKey({ name }) {
    this.key = null;
    if (name) {
      this.finish();
      return;
    }
    $("name-error").textContent =
      "This sign-in key was rejected. It is mistyped, or its name was freed or blocked.";
    this.on.reconnect();
  }

  onClaim(isClaimed) {
    const { claim } = this;
    this.setClaim(null);
    this.isReclaiming = false;
    dismiss("name");
    const { name, sorry } = this.you;
    if (!isClaimed) {
      this.reject(claim, sorry);
      return;
    }
    if (name !== claim && folded(name) === folded(claim)) {
      this.reject(claim, `The case and spacing of a name cannot be changed, so you are ${quoted(name)}.`);
      return;
    }
    if (isBlocked) {
      const remedy = this.room.all ? ". You can also click your name and save your sign-in key" : "";
      notify("This browser blocks storage for this page, so your name and unsent text will be " +
        `lost on reload. Allow cookies and site data for this site${remedy}.`);
    }
    this.finish();
  }

  /** Reports a refused name. A dialog that the person has closed stays closed. */
  reject(claim, why) {
    if (!$("naming").open) {
      this.offerDialog(`The name ${quoted(claim)} was rejected.`, why, claim);
      return;
    }
    $("name-error").textContent = why;
    if ($("name").value.trim() === claim) $("name").select();
  }

  /** Shows a notice whose button opens the dialog. */
  offerDialog(text, why, name) {
    notify(text, { topic: "name", action: "Choose a name", onAction: () => this.open(why, name) });
  }

  /** Closes the dialog after a name is accepted, and resumes the action that needed the name. */
  finish() {
    if (!$("naming").open) return;
    $("naming").close();
    $("text").focus();
    this.onNamed?.();
  }

  onNameless({ sorry }) {
    this.wasAsked = true;
    if (this.room.login) notify(sorry ?? "You cannot post because the login proxy sent no user name.");
    if (this.room.login || tab.get("reads")) return;
    if ($("naming").open) $("name-error").textContent = sorry ?? $("name-error").textContent;
    else if (isTyping()) this.offerDialog("You need a name to post or vote.", sorry);
    else this.open(sorry);
  }

  choose(name) {
    if (this.room.all && name.includes("secret=")) {
      this.signIn(name);
      return;
    }
    const fault = name === this.you.name ? "" : faultOfName(name);
    $("name-error").textContent = fault || WAITING;
    if (fault) return;
    this.cancelKey();
    tab.set("reads", null);
    this.setClaim(name);
    if (this.isGreeted) this.on.send({ name });
  }

  /** Tries a sign-in key, which may be the fragment of a saved link. */
  signIn(text) {
    const fields = new URLSearchParams(text.slice(text.indexOf("#") + 1));
    const [name, secret] = [fields.get("name") ?? "", fields.get("secret")];
    const own = browser.get("name");
    if (!isName(name) || !/^[0-9a-f]{32}$/.test(secret)) {
      $("name-error").textContent = BAD_KEY;
    } else if (own && secret !== browser.get("secret")) {
      $("name-error").textContent = `You are still signed in as ${quoted(own)}. Sign out first.`;
    } else if (own) {
      this.choose(name);
    } else {
      $("name-error").textContent = WAITING;
      this.key = { name, secret };
      this.setClaim(null);
      this.on.reconnect();
    }
  }

  /** Drops a sign-in key that has no answer yet, along with the connection that has its secret. */
  cancelKey() {
    if (!this.key) return;
    this.key = null;
    this.on.reconnect();
  }

  /** Asks for a name, and calls `onNamed` if the person chooses one. */
  ask(onNamed) {
    this.open();
    this.onNamed = onNamed;
  }

  /** Opens the dialog of the name, with the reason why the last one was refused. */
  open(why, name = browser.get("name") ?? this.claim) {
    $("name").value = this.room.login ? this.you.name : name;
    $("name-error").textContent = why ?? "";
    $("moderator-error").textContent = "";
    $("copy").textContent = "Copy";
    dismiss("name");
    $("device").open = $("moderating").open = $("leaving").open = false;
    if (!$("naming").open) $("naming").showModal();
    $("name").select();
  }

  copyKey() {
    $("sign-in-key").select();
    // Without TLS, there is no `navigator.clipboard`.
    $("copy").textContent = document.execCommand("copy") ? "Copied" : "Copy";
  }

  draw() {
    const [{ name, moderator }, { all, login, moderation }] = [this.you, this.room];
    const role = moderator ? " (moderator)" : "";
    const bold = text => make("b", { dir: "auto" }, text);
    const nameless = this.claim ? ["Joining as ", bold(this.claim)] : ["Choose a name"];
    $("me").replaceChildren(...name ? ["You are ", bold(name), role] : nameless);
    $("naming-title").textContent = name ? "Your name" : "What is your name?";
    $("name-cancel").textContent = name ? "Close" : "Just read";
    $("name-submit").textContent = name ? "Change" : "Join";
    $("name").readOnly = $("name-submit").disabled = $("name-submit").hidden = Boolean(login);
    const paste = name ? "" : " If you already have a name, paste your sign-in key here.";
    const rule = all ? `Your name is reserved for this browser.${paste}` : "Names are not reserved in this room, so anyone can use any name.";
    $("name-rule").textContent =
      login ? "Your name comes from your login and cannot be changed here." : rule;
    $("device").hidden = !all || login || !name;
    const key = name ? String(new URLSearchParams({ name, secret: browser.get("secret") })) : "";
    if (key !== $("sign-in-key").value) {
      $("sign-in-key").value = key;
      $("copy").textContent = "Copy";
    }
    $("moderating").hidden = !moderation;
    $("moderator-form").hidden = moderator;
    $("stop-moderating").hidden = !moderator;
    $("leaving").hidden = login || !(name || moderator || browser.get("name"));
    const back = !all ? "" : " To get the name back later, save your sign-in key" +
      `${moderation ? ", or ask a moderator" : ""}. Signing out does not reset votes or blocks.`;
    $("leaving-rule").textContent =
      `This browser will forget your name and all unsent text.${back}`;
  }
}
