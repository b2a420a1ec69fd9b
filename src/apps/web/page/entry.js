// The identity of the person: the join code, the name, and the secret that owns the name.

import { $, make, onSubmit } from "./dom.js";
import { takeLink, useOfferedCode } from "./fragment.js";
import { isName, randomId } from "./session.js";
import { dismiss, notify } from "./status.js";
import { browser, isBlocked, tab } from "./storage.js";
import { quoted } from "./texts.js";
import { earlierUsers, recordSignOut } from "./users.js";
import { folded } from "./words.js";

export class Entry {
  /** `on.send` sends a message, and `on.reconnect` begins a connection with a new `hello`.
   * `on.change` is called when `you` has changed, and `on.signedOut` in each tab when the person has
   * signed out. */
  constructor(on) {
    this.on = on;
    takeLink();
    this.room = {};
    /** The last report of the gateway; until then, what the browser remembers. */
    this.you = { name: browser.get("name"), moderator: false };
    /** The name and the moderator secret that wait for their answers. */
    this.claim = this.secret = null;
    /** The name and the secret of a pasted sign-in key. They are stored only if they are right. */
    this.key = null;
    /** The action for which the dialog asks for a name, if any. */
    this.onNamed = null;
    /** Whether the claim is for a new log, in which the name owns nothing until the answer. */
    this.isReclaiming = false;
    addEventListener("hashchange", () => takeLink() && on.reconnect());
    for (const key of ["name", "secret", "code", "moderator"]) browser.watch(key, on.reconnect);
    $("me").onclick = () => this.open();
    $("naming").addEventListener("close", () => {
      if ($("naming").open) return;
      this.onNamed = null;
      // The field may hold a sign-in key.
      $("name").value = "";
    });
    $("name-cancel").addEventListener("click", () => tab.set("reads", true));
    $("copy").onclick = () => this.copyKey();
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
      on.reconnect();
      $("naming").close();
    };
    onSubmit("entering-form", () => this.enter());
    onSubmit("naming-form", () => this.choose($("name").value.trim()));
    onSubmit("moderator-form", () => {
      this.secret = $("moderator").value.trim();
      $("moderator").value = $("moderator-error").textContent = "";
      on.send({ moderate: this.secret });
    });
    // Nothing works without the code.
    $("entering").addEventListener("close", () => this.isLocked && $("entering").showModal());
    this.draw();
  }

  /** Returns the fields of `hello` that identify the person. */
  credentials() {
    if (!browser.get("secret")) browser.set("secret", randomId());
    const [name, secret, code, pass] = ["name", "secret", "code", "pass"].map(it => browser.get(it));
    this.isGreeted = this.hasAnswer = false;
    return { name: name ?? "", secret, ...this.key, code, pass, earlier_users: earlierUsers() };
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
    this.isLocked = true;
    $("code-error").textContent = why === "wrong" ? text : "";
    if (!$("entering").open) $("entering").showModal();
    $("code").select();
    return false;
  }

  onRoom(room) {
    this.room = room;
    this.isLocked = false;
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
    this.claim = null;
    this.isReclaiming = false;
    if (!isClaimed) {
      this.open(this.you.sorry, claim);
      return;
    }
    if (isBlocked) {
      const remedy = this.room.all ? ". You can also click your name and save your sign-in key" : "";
      notify("This browser blocks storage for this page, so your name and unsent text will be " +
        `lost on reload. Allow cookies and site data for this site${remedy}.`);
    }
    this.finish();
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
    else if (!tab.get("reads")) this.open(sorry);
  }

  choose(name) {
    if (this.room.all && name.includes("secret=")) {
      this.signIn(name);
      return;
    }
    if (!isName(name)) {
      $("name-error").textContent =
        "Names must be 1 to 32 characters long, with no colons or line breaks.";
      return;
    }
    $("name-error").textContent = "Waiting for the server…";
    tab.set("reads", null);
    this.claim = name;
    if (this.isGreeted) this.on.send({ name });
  }

  /** Tries a sign-in key, which may be the fragment of a saved link. */
  signIn(text) {
    const fields = new URLSearchParams(text.slice(text.indexOf("#") + 1));
    const [name, secret] = [fields.get("name") ?? "", fields.get("secret")];
    const own = browser.get("name");
    if (!isName(name) || !/^[0-9a-f]{32}$/.test(secret)) {
      $("name-error").textContent = "This sign-in key is incomplete or mistyped. Copy all of it again.";
    } else if (own && secret !== browser.get("secret")) {
      $("name-error").textContent = `You are still signed in as ${quoted(own)}. Sign out first.`;
    } else if (own) {
      this.choose(name);
    } else {
      $("name-error").textContent = "Waiting for the server…";
      Object.assign(this, { key: { name, secret }, claim: null });
      this.on.reconnect();
    }
  }

  /** Asks for a name, and calls `onNamed` if the person chooses one. */
  ask(onNamed) {
    this.open();
    this.onNamed = onNamed;
  }

  /** Opens the dialog of the name, with the reason why the last one was refused. */
  open(why, name = browser.get("name")) {
    $("name").value = this.room.login ? this.you.name : name;
    $("name-error").textContent = why ?? "";
    $("moderator-error").textContent = "";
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
    const own = name ? ["You are ", make("b", { dir: "auto" }, name), role] : ["Choose a name"];
    $("me").replaceChildren(...own);
    $("naming-title").textContent = name ? "Your name" : "What is your name?";
    $("name-cancel").textContent = name ? "Close" : "Just read";
    $("name-submit").textContent = name ? "Change" : "Join";
    $("name").readOnly = $("name-submit").disabled = $("name-submit").hidden = Boolean(login);
    const paste = name ? "" : " If you already have a name, paste your sign-in key here.";
    const rule = all ? `Your name is reserved for this browser.${paste}` : "Names are not reserved in this room, so anyone can use any name.";
    $("name-rule").textContent =
      login ? "Your name comes from your login and cannot be changed here." : rule;
    $("device").hidden = !all || login || !name;
    $("sign-in-key").value = name ? new URLSearchParams({ name, secret: browser.get("secret") }) : "";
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
