// The tests load this into the browser before the console, to measure how the page looks.

// shifts lists what has moved since the page began to load.
window.shifts = [];
new PerformanceObserver((list) => {
  for (const shift of list.getEntries()) shifts.push(`${shift.value}: ${shift.sources.map((s) => s.node?.id || s.node?.className || s.node?.nodeName)}`);
}).observe({ type: 'layout-shift', buffered: true });

// painted resolves once the page as it is now has reached the screen.
window.painted = () => new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(() => setTimeout(done))));

// flaws lists what is cut off on a screen of this width, and what has less contrast than
// WCAG 2 asks for at level AA: 4.5 for text, 3 for graphics.
window.flaws = (width) => {
  const luminance = (colour) => {
    const [r, g, b] = colour.match(/[\d.]+/g).map((v) => v / 255).map((v) => (v <= 0.04045 ? v / 12.92 : ((v + 0.055) / 1.055) ** 2.4));
    return 0.2126 * r + 0.7152 * g + 0.0722 * b;
  };
  const ground = (e) => {
    const colour = getComputedStyle(e).backgroundColor;
    return colour === 'rgba(0, 0, 0, 0)' ? ground(e.parentElement) : colour;
  };
  const found = new Set();
  const wantContrast = (e, property, least) => {
    const [a, b] = [getComputedStyle(e)[property], ground(e)].map((c) => luminance(c) + 0.05);
    const ratio = Math.max(a / b, b / a);
    if (ratio < least) found.add(`${e.localName}.${e.classList} has a contrast of ${ratio.toFixed(2)}, want ${least}`);
  };
  if (document.documentElement.scrollWidth > width) found.add(`the page is ${document.documentElement.scrollWidth} pixels wide`);
  for (const e of document.body.querySelectorAll('*')) {
    if (!e.checkVisibility()) continue;
    if ([...e.childNodes].some((n) => n instanceof Text && n.data.trim())) wantContrast(e, e instanceof SVGElement ? 'fill' : 'color', 4.5);
    if (e.matches('.piece:not(.down), .icon circle')) wantContrast(e, 'fill', 3);
    if (e.matches('.stroke')) wantContrast(e, 'borderTopColor', 3);
    if (e.matches('.command code') && (e.scrollWidth > e.clientWidth || e.getBoundingClientRect().right > width)) found.add(`cut off: ${e.textContent}`);
  }
  return [...found];
};
