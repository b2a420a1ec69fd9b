// Visits the step of each `printDisk` and `crashServer`, and returns what the page shows there.
const commands = [...document.querySelectorAll("#steps .command")];
return commands.filter(({ textContent }) => /: (printDisk|crashServer) /.test(textContent)).map(command => {
    command.click();
    return {
        command: command.textContent,
        sentence: command.nextSibling.textContent,
        slots: [...document.querySelectorAll("#grid thead th")].map(cell => Number(cell.textContent)),
        rows: [...document.querySelectorAll("#grid tbody tr")].map(row => ({
            is_down: row.matches(".down"),
            values: [...row.querySelectorAll("td")].map(cell => cell.firstChild?.textContent ?? ""),
        })),
    };
});
