// The Keys view. The user selects a key by bucket and name, and can read, write or delete its value
// and inspect its replicas.

import { fetchJSON, Problem } from './api.js';
import { isEditable, fromBase64, fromText, isDotSegment, percentDecode, percentEncode, toBase64, toText } from './bytes.js';
import { h, redraw } from './dom.js';
import { renderExplanation } from './explain.js';
import { fetchKeys, isBrowsable, renderKeyLink } from './listing.js';
import { formatNumber } from './text.js';
import { ValueCard } from './value.js';

const levels = [
  ['', 'the bucket’s default'],
  ['one', 'one'],
  ['quorum', 'quorum'],
  ['all', 'all'],
  ['any', 'any (writes only)'],
];
const maxListedKeys = 1000;
const maxKeyBytes = 1280;

// mount builds the view. Its open function selects the key named in the URL.
export function mount(root) {
  const bucket = h('input', { id: 'bucket', name: 'bucket', list: 'bucket-names', required: true, autocomplete: 'off', spellcheck: 'false', autocapitalize: 'off', pattern: '[A-Za-z0-9._\\-]{1,255}', title: '1 to 255 of A-Z a-z 0-9 . _ -', placeholder: 'carts' });
  const key = h('input', { id: 'key', name: 'key', required: true, autocomplete: 'off', spellcheck: 'false', autocapitalize: 'off', placeholder: 'user/17' });
  const form = h('select', { id: 'key-form', 'aria-label': 'Key encoding' }, h('option', { value: 'text' }, 'text'), h('option', { value: 'base64' }, 'base64'));
  const level = h('select', { id: 'level' }, levels.map(([value, name]) => h('option', { value }, name)));
  const message = h('p', { class: 'form-message', role: 'alert' });
  const bucketOptions = h('datalist', { id: 'bucket-names' });
  const keyList = h('div', { class: 'key-list' });
  const explanationCard = h('div', { class: 'card', id: 'explanation' });
  const value = new ValueCard({ level: () => level.value, isSelected, onChange: () => { loadExplanation(); loadKeys(); } });
  const state = { bucket: '', key: null, explainRequest: null, listRequest: null };

  root.append(
    h('form', { class: 'card key-form', onsubmit: (e) => { e.preventDefault(); submit(); } },
      renderField('Bucket', bucket), bucketOptions,
      h('div', { class: 'field grow' }, h('label', { for: 'key' }, 'Key'), h('div', { class: 'joined' }, key, form)),
      renderField('Consistency', level),
      h('button', { type: 'submit', class: 'primary', id: 'read' }, 'Read'), message),
    h('div', { class: 'keys-columns' },
      h('details', { class: 'card key-browser' }, h('summary', null, 'Keys in this bucket'), keyList),
      h('div', { class: 'keys-main' }, value.root, explanationCard)));
  const wideScreen = matchMedia('(min-width: 60rem)');
  const details = root.querySelector('.key-browser');
  const updateKeyListLayout = () => { details.open = wideScreen.matches; };
  wideScreen.addEventListener('change', updateKeyListLayout);
  updateKeyListLayout();
  bucket.addEventListener('change', () => loadKeys());
  showExplanation(null);
  loadKeys();

  // parseKeyForm returns the key entered in the form, or throws a Problem if the input is invalid.
  function parseKeyForm() {
    const name = bucket.value.trim();
    if (!/^[A-Za-z0-9._-]{1,255}$/.test(name)) throw new Problem('A bucket has 1 to 255 of the characters A-Z a-z 0-9 . _ -');
    const bytes = form.value === 'base64' ? fromBase64(key.value) : fromText(key.value);
    if (bytes === null) throw new Problem('The key is not base64.');
    if (bytes.length === 0 || bytes.length > maxKeyBytes) throw new Problem(`A key has 1 to ${maxKeyBytes} bytes; this one has ${formatNumber(bytes.length)}.`);
    if (isDotSegment(fromText(name))) throw new Problem('Browsers cannot request the buckets "." and "..". Use the command line instead.');
    return { bucket: name, key: bytes };
  }

  // isSelected reports whether the form names a key.
  function isSelected(target) {
    try {
      const entered = parseKeyForm();
      return entered.bucket === target.bucket && percentEncode(entered.key) === percentEncode(target.key);
    } catch {
      return false;
    }
  }

  function submit() {
    try {
      const c = parseKeyForm();
      message.textContent = '';
      const fragment = `#/keys/${c.bucket}/${percentEncode(c.key)}`;
      if (location.hash === fragment) open(c.bucket, percentEncode(c.key));
      else location.hash = fragment; // the hash change opens the key
    } catch (error) {
      message.textContent = error.message;
    }
  }

  function open(bucketName, encodedKey) {
    if (!bucketName) return;
    const bytes = percentDecode(encodedKey ?? '');
    bucket.value = bucketName;
    loadKeys();
    // The editor of the previous key must not appear to belong to this bucket.
    root.querySelector('.keys-main').hidden = state.key !== null && !bytes?.length;
    if (!bytes?.length) {
      key.value = '';
      key.focus();
      return;
    }
    const text = toText(bytes);
    form.value = isEditable(text) && !text.includes('\n') ? 'text' : 'base64';
    key.value = form.value === 'text' ? text : toBase64(bytes);
    state.bucket = bucketName;
    state.key = bytes;
    try {
      parseKeyForm();
      message.textContent = '';
    } catch (error) {
      message.textContent = error.message;
      return;
    }
    value.open(bucketName, bytes, key.value);
    loadExplanation();
  }

  async function loadExplanation() {
    state.explainRequest?.abort();
    const controller = new AbortController();
    state.explainRequest = controller;
    try {
      if (isDotSegment(state.key)) throw new Problem(`browsers cannot request the replicas of this key. Run starling explain ${state.bucket} ${toText(state.key)}`);
      const doc = await fetchJSON(`v1/explain/${state.bucket}/${percentEncode(state.key)}`, { signal: controller.signal });
      if (state.explainRequest === controller) showExplanation(doc, null);
    } catch (error) {
      if (state.explainRequest === controller) showExplanation(null, error);
    }
  }

  function showExplanation(doc, error) {
    redraw(explanationCard, [doc, error?.message], () => [
      h('div', { class: 'card-head' }, h('h2', null, 'Replicas')),
      doc ? renderExplanation(doc) : h('p', { class: 'empty' }, error ? `Unknown: ${error.message}` : 'Read a key to see which nodes store it, and whether their replicas agree.'),
    ]);
  }

  // loadKeys shows the first keys of the bucket, or those after the last shown.
  async function loadKeys(after = [], loadedKeys = []) {
    const name = bucket.value.trim();
    const note = (...content) => h('p', { class: 'empty' }, content);
    state.listRequest?.abort();
    const controller = new AbortController();
    state.listRequest = controller;
    if (!isBrowsable(name)) {
      keyList.replaceChildren(note(h('a', { href: '#/buckets' }, 'Choose a bucket')));
      return;
    }
    try {
      const page = await fetchKeys(name, { after, signal: controller.signal });
      if (state.listRequest !== controller) return;
      const keys = [...loadedKeys, ...page.keys];
      const focused = keyList.contains(document.activeElement) ? document.activeElement : null;
      keyList.replaceChildren(
        note(keys.length > 0 || page.next ? h('a', { href: `#/buckets/${name}` }, 'Browse by prefix') : 'There are no keys to list.'),
        h('ul', null, keys.map((k) => h('li', null, renderKeyLink(name, k)))),
        page.next && keys.length < maxListedKeys ? h('button', { type: 'button', onclick: () => loadKeys(page.next, keys) }, 'More') : '');
      // The focus stays on its key, or moves from "More" to the first new key.
      const links = [...keyList.querySelectorAll('li a')];
      if (focused) (links.find((link) => link.href === focused.href) ?? links[loadedKeys.length] ?? links.at(-1))?.focus();
    } catch (error) {
      if (state.listRequest === controller) keyList.replaceChildren(note(`Unknown: ${error.message}`));
    }
  }

  // loadBuckets offers the declared buckets, each labelled with its mode and whether its quorums
  // are sloppy.
  async function loadBuckets() {
    try {
      const doc = await fetchJSON('v1/buckets');
      bucketOptions.replaceChildren(...doc.buckets.slice(0, 200).map((b) => h('option', { value: b.name }, `conflicts=${b.properties.conflicts}, sloppy=${b.properties.sloppy}`)));
    } catch {
      // The list is only used for autocompletion.
    }
  }

  return { open, loadBuckets };
}

function renderField(name, control) {
  return h('div', { class: 'field' }, h('label', { for: control.id }, name), control);
}

