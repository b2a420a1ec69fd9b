// The dialogs that hide a line, and that free or block a name.

import { $, make, onSubmit } from "./dom.js";
import { isName } from "./session.js";
import { quoted } from "./texts.js";

export class Moderation {
  /** `act` submits an action. */
  constructor(act) {
    /** The slot of the line that the dialog shows. */
    this.slot = null;
    onSubmit("hiding-form", () => {
      act({ hide: this.slot });
      $("hiding").close();
    });
    $("hiding").addEventListener("close", () => {
      if (!$("hiding").open) $("hiding-text").textContent = "";
    });
    $("manage").onclick = () => {
      const names = [...document.querySelectorAll("#names b, #lines b")].map(it => it.textContent);
      $("known").replaceChildren(...[...new Set(names)].map(value => make("option", { value })));
      $("managed").value = $("manage-error").textContent = "";
      $("managing").showModal();
    };
    // Enter chooses neither action: the buttons do.
    onSubmit("managing-form", () => $("free").focus());
    for (const kind of ["free", "block"]) {
      $(kind).onclick = () => {
        const name = $("managed").value.trim();
        if (!isName(name)) {
          $("manage-error").textContent = "A name has 1 to 32 characters, and no colon.";
          return;
        }
        act({ [kind]: name });
        $("managing").close();
      };
    }
  }

  /** Asks whether to hide this line. */
  confirm({ slot, text }) {
    this.slot = slot;
    $("hiding-text").textContent = text;
    $("hiding").showModal();
  }

  onHidden(slot) {
    if (slot === this.slot) $("hiding").close();
  }

  onYou({ moderator, blocked }) {
    $("manage").hidden = !moderator;
    $("blocked").textContent = blocked?.length ? `Blocked: ${blocked.map(quoted).join(", ")}` : "";
  }
}
