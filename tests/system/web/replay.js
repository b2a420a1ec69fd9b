// Runs in a page around the book: plays each scene to its end with the arrow key, and writes what the
// book shows there. The book is as wide as a small phone.
const frame = document.querySelector("iframe");
frame.addEventListener("load", () => {
    const book = frame.contentWindow, page = frame.contentDocument;
    const press = key => page.body.dispatchEvent(new book.KeyboardEvent("keydown", { key, bubbles: true }));
    const text = cell => [...cell.childNodes].map(node => node.textContent).join(" ");
    const play = ({ hash }) => {
        book.location.hash = hash;
        book.dispatchEvent(new book.HashChangeEvent("hashchange"));
        let widest = 0;
        for (const _ of page.querySelectorAll("#steps li")) {
            widest = Math.max(widest, page.documentElement.scrollWidth);
            press("ArrowRight");
        }
        const rows = [...page.querySelectorAll("#grid tbody tr")];
        return {
            name: hash.slice(1),
            isAtEnd: page.querySelector("#steps li:last-child").matches("[aria-current]"),
            widest,
            roles: rows.map(row => row.querySelector(".role").firstChild.textContent),
            cells: rows.map(row => [...row.querySelectorAll("td")].map(text)),
        };
    };
    const scenes = [...page.querySelectorAll("#scenes a")].map(play);
    const requests = book.performance.getEntriesByType("resource").map(entry => entry.name);
    document.querySelector("pre").textContent = JSON.stringify({ scenes, requests });
});
