// Returns what the page shows of each disk.
const slots = [...document.querySelectorAll("#grid thead th")].map(cell => Number(cell.textContent));
return [...document.querySelectorAll("#grid tbody tr")].map(row => ({
    promise: row.querySelector(".role small").textContent,
    cells: [...row.querySelectorAll("td")].map((cell, at) => ({
        slot: slots[at], is: cell.classList[0], text: cell.firstChild?.textContent,
    })),
}));
