// Helpers for creating DOM elements. Data always becomes text nodes or attribute values, never
// markup, as the page's Content-Security-Policy requires.

const svgNamespace = 'http://www.w3.org/2000/svg';

// h makes an element: h('p', {class: 'x', onclick: f}, 'text', child).
// Attributes that are null, undefined or false are left out. `vars` sets CSS
// custom properties, which a policy without inline styles allows.
export function h(tag, props, ...children) {
  return populateElement(document.createElement(tag), props, children);
}

// svg is like h, but creates an SVG element.
export function svg(tag, props, ...children) {
  return populateElement(document.createElementNS(svgNamespace, tag), props, children);
}

function populateElement(element, props, children) {
  for (const [name, value] of Object.entries(props ?? {})) {
    if (value === null || value === undefined || value === false) continue;
    if (name.startsWith('on')) element.addEventListener(name.slice(2), value);
    else if (name === 'vars') for (const [k, v] of Object.entries(value)) element.style.setProperty(k, v);
    else element.setAttribute(name, value === true ? '' : String(value));
  }
  append(element, children);
  return element;
}

function append(element, children) {
  for (const child of children) {
    if (child === null || child === undefined || child === false) continue;
    if (Array.isArray(child)) append(element, child);
    else element.append(child instanceof Node ? child : String(child));
  }
}

const signatures = new WeakMap();

// redraw replaces an element's children with the result of build, but only if inputs, the data they
// are built from, has changed. This preserves the user's selection and focus.
export function redraw(element, inputs, build) {
  const signature = JSON.stringify(inputs);
  if (signatures.get(element) === signature) return;
  signatures.set(element, signature);
  element.replaceChildren();
  append(element, [build()]);
}

// redrawEach is like redraw for each item of a list. key identifies an item, and inputs returns the
// data that its element is built from.
export function redrawEach(parent, items, key, inputs, build) {
  const existing = new Map([...parent.children].map((child) => [child.dataset.key, child]));
  const elements = items.map((item) => {
    const name = key(item);
    const signature = JSON.stringify(inputs(item));
    let element = existing.get(name);
    if (!element || signatures.get(element) !== signature) {
      const hadFocus = element?.contains(document.activeElement);
      const rebuilt = build(item);
      rebuilt.dataset.key = name;
      signatures.set(rebuilt, signature);
      if (element) element.replaceWith(rebuilt);
      if (hadFocus) (rebuilt.matches('button, a') ? rebuilt : rebuilt.querySelector('button, a'))?.focus();
      element = rebuilt;
    }
    existing.delete(name);
    return element;
  });
  for (const obsolete of existing.values()) obsolete.remove();
  elements.forEach((element, i) => {
    if (parent.children[i] !== element) parent.insertBefore(element, parent.children[i] ?? null);
  });
}

// icon returns a decorative icon. The text next to it carries the meaning.
export function icon(name) {
  const paths = {
    ok: 'M3.5 8.5l3 3 6-7',
    info: 'M8 7.2v4.3M8 4.4v.2',
    warn: 'M8 4v5M8 11.6v.2',
    unknown: 'M4.5 8h7',
    bad: 'M4.5 4.5l7 7M11.5 4.5l-7 7',
  };
  return svg('svg', { class: `icon icon-${name}`, viewBox: '0 0 16 16', 'aria-hidden': 'true' },
    svg('circle', { cx: 8, cy: 8, r: 8 }), svg('path', { d: paths[name] }));
}
