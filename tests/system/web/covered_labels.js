// Steps forward, and returns the labels that the cross of a lost message covers on the way.
const overlap = (a, b) => a.x < b.x + b.width && b.x < a.x + a.width && a.y < b.y + b.height && b.y < a.y + a.height;
const covered = [];
for (let step = 0; step < 40; step++) {
    document.querySelector("#on").click();
    const crosses = [...document.querySelectorAll("#diagram .message + .cross")];
    for (const label of document.querySelectorAll("#diagram .label")) {
        if (crosses.some(cross => overlap(cross.getBBox(), label.getBBox()))) covered.push(label.textContent);
    }
}
return covered;
