// Returns what is wrong with the looks of the page: a width beyond the window, or a text whose
// contrast to its background is below 4.5 (https://www.w3.org/TR/WCAG22/#contrast-minimum).

const canvas = document.createElement("canvas").getContext("2d", { willReadFrequently: true });

/** Returns the colour that these layers give together, from the lowest to the highest. */
function mix(layers) {
  canvas.clearRect(0, 0, 1, 1);
  for (const layer of layers) {
    canvas.fillStyle = layer;
    canvas.fillRect(0, 0, 1, 1);
  }
  return [...canvas.getImageData(0, 0, 1, 1).data].slice(0, 3);
}

function brightness(colour) {
  const [red, green, blue] = colour.map(part => {
    const share = part / 255;
    return share <= 0.04045 ? share / 12.92 : ((share + 0.055) / 1.055) ** 2.4;
  });
  return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
}

const faults = [];
if (document.documentElement.scrollWidth > innerWidth) faults.push(`${document.documentElement.scrollWidth} pixels wide`);
for (const element of document.querySelectorAll("body *")) {
  const hasText = [...element.childNodes].some(node => node.nodeType === 3 && node.data.trim());
  if (!hasText || !element.checkVisibility() || element.closest("noscript")) continue;
  const layers = [];
  for (let at = element; at; at = at.parentElement) layers.unshift(getComputedStyle(at).backgroundColor);
  const text = getComputedStyle(element).color;
  const [dark, light] = [brightness(mix(layers)), brightness(mix([...layers, text]))].sort((a, b) => a - b);
  const contrast = (light + 0.05) / (dark + 0.05);
  if (contrast < 4.5) faults.push(`${contrast.toFixed(1)}: ${element.textContent.slice(0, 40)}`);
}
return faults;
