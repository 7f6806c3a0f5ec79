// Reads, writes and deletes the value of a key. Siblings are shown side by side, and a write
// replaces the values that were read, but keeps their expiry time and metadata.

import { fetchJSON, sendRequest, parseJSON, Problem, toProblem } from './api.js';
import { sendInBatch } from './batch.js';
import { isEditable, fromBase64, fromText, isDotSegment, percentEncode, toBase64, toText } from './bytes.js';
import { h } from './dom.js';
import { indentJSON, parseTypedMap, typedMapType } from './map.js';
import { formatBytes, truncate, formatCount, formatList, formatTime } from './text.js';

const maxShownBytes = 256 * 1024; // bytes; more would make the page slow
const editorRows = 5;
const waitMS = 15_000; // longer than the node's own request deadline

// ValueCard shows one key at a time. level returns the selected consistency level. onChange is
// called when a write may have changed the key.
export class ValueCard {
  constructor({ level, onChange }) {
    this.level = level;
    this.onChange = onChange;
    this.onWrite = () => {};
    // inFlight holds the current read and write. Responses to superseded requests are ignored.
    this.inFlight = { read: null, write: null };
    this.failed = { fingerprint: '', id: '' };
    this.context = '';
    // mapContext is the context of the map that the editor's content is based on, or null for
    // other values. A put with that context writes only what the operator has changed.
    this.mapContext = null;
    // kept holds the expiry time and the metadata of what was read, which an edit keeps.
    this.kept = {};
    this.found = h('div', { id: 'found' });
    this.result = h('div', { id: 'result', role: 'status' });
    this.text = h('textarea', { id: 'value', rows: editorRows, spellcheck: 'false', autocapitalize: 'off' });
    this.encoding = h('select', { id: 'value-form' }, h('option', { value: 'text' }, 'text'), h('option', { value: 'base64' }, 'base64'));
    this.type = h('input', { id: 'type', value: 'text/plain; charset=utf-8', spellcheck: 'false', autocapitalize: 'off' });
    this.replace = h('input', { type: 'checkbox', id: 'replace' });
    this.replaceNote = h('span', { class: 'quiet' });
    this.writeButton = h('button', { type: 'submit', class: 'primary', id: 'write' }, 'Write');
    this.deleteButton = h('button', { type: 'button', id: 'delete', onclick: () => this.confirmDelete() }, 'Delete');
    this.title = h('h3', null, 'Write');
    this.editor = h('form', { class: 'editor', onsubmit: (e) => { e.preventDefault(); this.write(); } },
      this.title,
      h('label', { for: 'value', class: 'hidden' }, 'Value to write'), this.text,
      h('div', { class: 'row' },
        h('div', { class: 'field' }, h('label', { for: 'value-form' }, 'Written as'), this.encoding),
        h('div', { class: 'field grow' }, h('label', { for: 'type' }, 'Content type'), this.type)),
      h('div', { class: 'row check' }, this.replace, h('label', { for: 'replace' }, 'Replace what was read '), this.replaceNote),
      h('div', { class: 'row' }, this.writeButton, this.deleteButton),
      this.result);
    this.root = h('div', { class: 'card', id: 'value-card' },
      h('div', { class: 'card-head' }, h('h2', null, 'Value')),
      h('div', { class: 'card-body' }, this.found, this.editor));
    this.encoding.addEventListener('change', () => this.convertEncoding());
    this.replace.addEventListener('change', () => this.updateReplaceNote());
    this.close();
  }

  close() {
    this.editor.hidden = true;
    this.found.replaceChildren(h('p', { class: 'empty' }, 'Enter a bucket and a key to read. Buckets are created automatically by the first write.'));
  }

  // open reads another key, or the same one again.
  open(bucket, key, name) {
    const isOtherKey = this.bucket !== bucket || this.name !== name;
    Object.assign(this, { bucket, key, name });
    if (isOtherKey) {
      this.inFlight.write = null;
      this.isMap = false;
      this.mapContext = null;
      this.kept = {};
      this.text.rows = editorRows;
      this.text.value = '';
      this.setEncoding('text');
      this.type.value = 'text/plain; charset=utf-8';
      this.setContext('');
      this.found.replaceChildren();
    }
    if (!this.inFlight.write) this.result.replaceChildren();
    this.setSending(this.inFlight.write !== null);
    this.editor.hidden = false;
    this.read();
  }

  parameters() {
    const level = this.level();
    return level ? { consistency: level } : {};
  }

  // path returns the URL of the key. expires, if set, is the expiry time of a put.
  path(expires) {
    const query = new URLSearchParams({ ...this.parameters(), ...(expires ? { expires_at: expires } : {}) }).toString();
    return `v1/buckets/${this.bucket}/keys/${percentEncode(this.key)}${query ? `?${query}` : ''}`;
  }

  // sendLatest sends a request of the given kind and passes the response to onResponse, unless
  // a newer request of that kind was sent. On failure, it shows the error in errorContainer and
  // returns it. Otherwise it returns null.
  async sendLatest(kind, options, errorContainer, onResponse) {
    const requestToken = {};
    this.inFlight[kind] = requestToken;
    let failed = null;
    try {
      const response = await (isDotSegment(this.key)
        ? sendInBatch(this.bucket, this.key, this.parameters(), { waitMS, ...options })
        : sendRequest(this.path(options.expires), { waitMS, ...options }));
      if (this.inFlight[kind] === requestToken) onResponse(response);
    } catch (error) {
      failed = error;
      if (this.inFlight[kind] === requestToken) errorContainer.replaceChildren(renderError(error));
    }
    if (this.inFlight[kind] === requestToken) this.inFlight[kind] = null;
    return failed;
  }

  read() {
    if (!this.found.hasChildNodes()) this.found.replaceChildren(h('p', { class: 'empty' }, 'Reading …'));
    const typed = this.text.value;
    this.sendLatest('read', { headers: { Accept: `${typedMapType}, application/json` } }, this.found, (response) => this.show(response, typed));
  }

  // show renders the result of a read. typed is the editor's content before the read. If the user
  // has edited it since, it is not overwritten.
  show(response, typed) {
    const token = response.headers.get('X-Starling-Context') ?? '';
    switch (response.status) {
      case 200: this.showValue(response, this.text.value === typed); break;
      case 300: this.showSiblings(parseJSON(response).siblings, response, this.text.value === typed); break;
      case 404:
        if (!token) throw toProblem(response);
        this.found.replaceChildren(h('p', { class: 'empty' }, 'The key has no value.'), renderReadReplicas(response));
        this.title.textContent = 'Write a value';
        this.mapContext = null;
        this.kept = {};
        break;
      default: throw toProblem(response);
    }
    this.setContext(token);
  }

  showValue(response, isUnedited) {
    const type = response.headers.get('Content-Type') ?? '';
    const modified = response.headers.get('Last-Modified');
    const expires = response.headers.get('Starling-Expires-At');
    const facts = [formatBytes(response.bytes.length), type, modified ? `written ${formatTime(modified)}` : '', expires ? `expires ${formatTime(expires)}` : ''];
    this.isMap = type === typedMapType;
    this.kept = { expires, meta: response.meta ?? parseMeta(response.headers) };
    if (response.bytes.length > maxShownBytes) {
      this.found.replaceChildren(h('p', null, `The value is ${formatBytes(response.bytes.length)}, which is too large to show here.`), h('p', { class: 'quiet' }, facts.filter(Boolean).join(' · ')), renderReadReplicas(response));
      this.title.textContent = 'Write another value';
      this.mapContext = null;
      return;
    }
    this.found.replaceChildren(h('p', { class: 'quiet' }, facts.filter(Boolean).join(' · ')), renderReadReplicas(response));
    if (this.isMap) {
      this.showMap(response, facts, isUnedited);
      return;
    }
    this.title.textContent = 'Current value';
    if (isUnedited) this.loadIntoEditor(response.bytes, type);
  }

  // showMap shows the typed form of a map, and loads the plain document into the editor.
  showMap(response, facts, isUnedited) {
    const map = parseTypedMap(toText(response.bytes));
    const paths = (label, list) => list.length === 0 ? '' : h('p', { class: 'quiet' }, `${label}: `, formatList(list, 12));
    this.found.replaceChildren(
      h('p', { class: 'quiet' }, [formatBytes(fromText(map.text).length), 'map', ...facts.slice(2)].filter(Boolean).join(' · ')),
      paths('Sets', map.sets), paths('Counters', map.counters), renderReadReplicas(response));
    this.title.textContent = 'Current document';
    if (!isUnedited) return;
    this.loadIntoEditor(fromText(indentJSON(map.text)), 'application/json');
    this.mapContext = response.headers.get('X-Starling-Context');
    this.text.rows = Math.min(Math.max(this.text.value.split('\n').length, editorRows), 4 * editorRows);
  }

  showSiblings(siblings, response, isUnedited) {
    // The merged value must not expire before any of its parts would have.
    const latest = (field) => siblings.reduce((a, b) => (Date.parse(b[field]) > Date.parse(a[field]) ? b : a));
    this.kept = { expires: siblings.every((s) => s.expires_at) ? latest('expires_at').expires_at : null, meta: latest('modified').meta };

    const shown = siblings.slice(0, 24).map((s) => ({ ...s, bytes: s.encoding === 'base64' ? fromBase64(s.value) : fromText(s.value) }));
    this.found.replaceChildren(
      h('p', { class: 'lead' }, h('span', { class: 'tag warn' }, `${siblings.length} values`), ` They were written concurrently, so ${siblings.length === 2 ? 'both' : 'all'} were kept. Choose one or write a merged value, which replaces ${siblings.length === 2 ? 'both' : 'all'}.`),
      h('div', { class: 'siblings' }, shown.map((s, i) => this.renderSibling(s, i))),
      siblings.length > shown.length ? h('p', { class: 'note' }, `${siblings.length - shown.length} more are not shown.`) : '',
      renderReadReplicas(response));
    this.title.textContent = siblings.length === 2 ? 'Replace both with one value' : `Replace all ${siblings.length} with one value`;
    if (!isUnedited) return;
    this.text.value = '';
    this.setEncoding('text');
    if (siblings.every((s) => s.content_type === siblings[0].content_type)) this.type.value = siblings[0].content_type;
    this.text.setAttribute('placeholder', 'Use one of the values above, or write a new one.');
  }

  renderSibling(s, i) {
    const text = toText(s.bytes);
    const isText = isEditable(text);
    const body = isText ? text : toBase64(s.bytes);
    return h('article', { class: 'sibling', 'aria-label': `Value ${i + 1}` },
      h('h4', null, `Value ${i + 1}`, h('span', { class: 'quiet' }, ` ${formatBytes(s.bytes.length)}${isText ? '' : ', base64'}`)),
      h('pre', null, truncate(body, 2000) || ' '),
      h('p', { class: 'quiet' }, `${s.content_type}, written ${formatTime(s.modified)}`),
      h('p', { class: 'quiet' }, 'dot ', h('code', null, s.dot)),
      h('button', { type: 'button', onclick: () => this.chooseSibling(s) }, 'Use this one'));
  }

  chooseSibling(s) {
    this.loadIntoEditor(s.bytes, s.content_type);
    this.kept.meta = s.meta;
    this.updateReplaceNote();
    this.text.focus();
  }

  // loadIntoEditor loads bytes into the editor, as text if that is lossless and otherwise as
  // base64.
  loadIntoEditor(bytes, type) {
    const text = toText(bytes);
    this.setEncoding(isEditable(text) ? 'text' : 'base64');
    this.text.value = this.encoding.value === 'text' ? text : toBase64(bytes);
    this.type.value = type || 'application/octet-stream';
  }

  setEncoding(form) {
    this.encoding.value = form;
    this.previousEncoding = form;
  }

  // convertEncoding converts the editor's content between text and base64, if possible.
  convertEncoding() {
    const bytes = this.decodeEditor(this.previousEncoding);
    const text = bytes && toText(bytes);
    if (bytes === null || (this.encoding.value === 'text' && !isEditable(text))) {
      this.result.replaceChildren(renderError(new Problem(bytes === null ? 'The value is not base64.' : 'These bytes are not text, and are kept unchanged.')));
      this.encoding.value = this.previousEncoding;
      return;
    }
    this.text.value = this.encoding.value === 'text' ? text : toBase64(bytes);
    this.previousEncoding = this.encoding.value;
  }

  decodeEditor(form) {
    return form === 'base64' ? fromBase64(this.text.value) : fromText(this.text.value);
  }

  // setContext records the context of a read, so that the next write replaces those values.
  setContext(token) {
    this.context = token;
    this.replace.disabled = token === '';
    this.replace.checked = token !== '';
    this.updateReplaceNote();
  }

  updateReplaceNote() {
    const note = this.isMap
      ? 'The fields will be merged into the document, and nothing will be removed.'
      : 'The write will be stored as a sibling of any existing value. A linearizable bucket rejects it if the key has a value.';
    const kept = [this.kept.expires && 'expiry time', hasMeta(this.kept) && 'metadata'].filter(Boolean).join(' and ');
    this.replaceNote.textContent = this.replace.checked ? kept && `The key keeps its ${kept}.` : note;
  }

  write() {
    const body = this.decodeEditor(this.encoding.value);
    if (body === null) {
      this.result.replaceChildren(renderError(new Problem('The value is not base64. Nothing was sent.')));
      return;
    }
    const kept = this.replace.checked ? this.kept : {};
    const headers = { Prefer: 'return=representation', 'Content-Type': this.type.value.trim() || 'application/octet-stream' };
    if (hasMeta(kept)) headers['Starling-Meta'] = new URLSearchParams(kept.meta).toString();
    this.send('PUT', headers, body, 'Written', kept.expires);
  }

  // confirmDelete asks for confirmation in the button itself.
  confirmDelete() {
    if (this.deleteButton.dataset.sure) {
      this.cancelDeleteConfirmation();
      this.send('DELETE', {}, undefined, 'Deleted');
      return;
    }
    this.deleteButton.dataset.sure = 'yes';
    this.deleteButton.textContent = 'Delete it now?';
    this.deleteButton.classList.add('danger');
    this.confirmTimer = setTimeout(() => this.cancelDeleteConfirmation(), 5000);
    this.warnOfOtherSites();
  }

  // warnOfOtherSites extends the confirmation if the delete would also reach linked clusters.
  async warnOfOtherSites() {
    const doc = await fetchJSON(`v1/buckets/${this.bucket}`).catch(() => null);
    const others = doc?.linked_sites?.length ?? 0;
    if (others > 0 && this.deleteButton.dataset.sure) this.deleteButton.textContent = `Delete it at ${others === 1 ? 'both' : `all ${others + 1}`} sites?`;
  }

  cancelDeleteConfirmation() {
    clearTimeout(this.confirmTimer);
    delete this.deleteButton.dataset.sure;
    this.deleteButton.textContent = 'Delete';
    this.deleteButton.classList.remove('danger');
  }

  // send performs a write. Resending an unchanged write after a failure counts as a retry, so it is
  // applied at most once.
  async send(method, headers, body, successLabel, expires) {
    const seen = (method === 'PUT' && this.mapContext) || this.context;
    const contextToken = this.replace.checked ? seen : method === 'PUT' ? 'none' : null; // without a context, a delete removes all values
    const context = contextToken === null ? {} : { 'X-Starling-Context': contextToken };
    const fingerprint = JSON.stringify([method, this.path(expires), headers, context, body && toBase64(body)]);
    const id = this.failed.fingerprint === fingerprint ? this.failed.id : crypto.getRandomValues(new Uint32Array(4)).join('-');
    this.failed = { fingerprint: '', id: '' };
    this.setSending(true);
    this.result.replaceChildren(h('p', { class: 'quiet' }, 'Sending …'));
    const options = { method, headers: { ...headers, ...context, 'Idempotency-Key': id }, body, expires };
    const failed = await this.sendLatest('write', options, this.result, (response) => {
      if (response.status !== 200 && response.status !== 204) throw toProblem(response);
      this.setContext(response.headers.get('X-Starling-Context') ?? '');
      this.mapContext &&= method === 'PUT' ? this.context : null;
      this.result.replaceChildren(renderWriteResult(successLabel, response));
      this.read();
      this.onChange();
      this.onWrite();
    });
    if (failed) this.failed = { fingerprint, id };
    this.setSending(this.inFlight.write !== null);
  }

  // setSending blocks further writes while one is in flight, because they would conflict with it.
  setSending(isSending) {
    this.writeButton.disabled = isSending;
    this.deleteButton.disabled = isSending;
  }
}

// parseMeta returns the metadata in the headers of a response. A header has one character for each
// byte.
function parseMeta(headers) {
  const prefix = 'x-starling-meta-';
  const decode = (value) => new TextDecoder().decode(Uint8Array.from(value, (c) => c.charCodeAt(0)));
  return Object.fromEntries([...headers].filter(([name]) => name.startsWith(prefix)).map(([name, value]) => [name.slice(prefix.length), decode(value)]));
}

const hasMeta = ({ meta }) => Object.keys(meta ?? {}).length > 0;

// parseReplicaCounts parses the X-Starling-Replicas header.
function parseReplicaCounts(response) {
  const m = /acked=(\d+) hinted=(\d+) required=(\d+)/.exec(response.headers.get('X-Starling-Replicas') ?? '');
  return m && { acked: Number(m[1]), hinted: Number(m[2]), required: Number(m[3]) };
}

// renderReadReplicas describes the replicas that served a read.
function renderReadReplicas(response) {
  const c = parseReplicaCounts(response);
  const coordinator = response.headers.get('X-Starling-Coordinator');
  if (!c) return '';
  const fallbacks = c.hinted > 0 ? ` and ${formatCount(c.hinted, 'fallback', 'fallbacks')}` : '';
  const partial = c.acked + c.hinted < c.required ? [h('span', { class: 'tag warn' }, 'Partial read'), ' This result may be out of date. '] : [];
  return h('p', { class: 'quiet asked' }, ...partial, `${formatCount(c.acked, 'owner', 'owners')}${fallbacks} responded, ${c.required} ${c.required === 1 ? 'was' : 'were'} required${coordinator ? `; coordinated by ${coordinator}` : ''}.`);
}

// renderWriteResult describes the outcome of a write.
function renderWriteResult(successLabel, response) {
  const c = parseReplicaCounts(response);
  const coordinator = response.headers.get('X-Starling-Coordinator');
  const parts = [];
  if (c) parts.push(`${formatCount(c.acked, 'owner has', 'owners have')} it on disk${c.hinted ? `, ${formatCount(c.hinted, 'hint is', 'hints are')} stored for unreachable owners` : ''}; ${c.required} ${c.required === 1 ? 'was' : 'were'} required.`);
  if (coordinator) parts.push(`Coordinated by ${coordinator}.`);
  const doc = response.headers.has('Preference-Applied') ? parseJSON(response) : null;
  return h('div', { class: 'outcome ok' },
    h('p', null, h('b', null, `${successLabel}.`), ` ${parts.join(' ')}`),
    Array.isArray(doc?.replicas) ? h('p', { class: 'quiet' }, formatList(doc.replicas.map((r) => `${r.node} ${r.outcome}${r.holder ? ` at ${r.holder}` : ''}`), 12)) : null);
}

// renderError shows an error, and whether the write may have been applied anyway.
function renderError(error) {
  const doc = error instanceof Problem ? error.doc : null;
  const mayBeApplied = doc?.maybe_applied === true || (error.status === 0 && error.message.startsWith('no '));
  return h('div', { class: 'outcome bad' },
    h('p', null, h('b', null, doc?.title ? `${doc.title}. ` : 'The request failed. '), toSentence(error.message)),
    mayBeApplied && doc ? h('p', null, 'It may have been applied anyway: read the key to see.') : null,
    mayBeApplied && !doc ? h('p', null, 'A write may have been applied anyway: read the key to see.') : null);
}

const toSentence = (text) => text ? `${text[0].toUpperCase()}${text.slice(1)}${/[.?!]$/.test(text) ? '' : '.'}` : '';
