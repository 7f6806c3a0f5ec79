// Reads, writes and deletes the value of a key. Siblings are shown side by side, and a write
// replaces the values that were read.

import { call, parse, Problem, problemOf } from './api.js';
import { editable, fromBase64, fromText, percentEncoded, toBase64, toText } from './bytes.js';
import { h } from './dom.js';
import { bytes as size, clip, count, list, time } from './text.js';

const mostShown = 256 * 1024; // bytes; more would make the page slow
const waitMS = 15_000; // longer than the node's own request deadline

// ValueCard shows one key at a time. level returns the selected consistency level. changed is
// called when a write may have changed the key.
export class ValueCard {
  constructor({ level, changed }) {
    this.level = level;
    this.changed = changed;
    this.wrote = () => {};
    // busy holds the current read and write. Responses to superseded requests are ignored.
    this.busy = { read: null, write: null };
    this.failed = { what: '', id: '' };
    this.context = '';
    this.found = h('div', { id: 'found' });
    this.result = h('div', { id: 'result', role: 'status' });
    this.text = h('textarea', { id: 'value', rows: 5, spellcheck: 'false', autocapitalize: 'off' });
    this.form = h('select', { id: 'value-form' }, h('option', { value: 'text' }, 'text'), h('option', { value: 'base64' }, 'base64'));
    this.type = h('input', { id: 'type', value: 'text/plain; charset=utf-8', spellcheck: 'false', autocapitalize: 'off' });
    this.replace = h('input', { type: 'checkbox', id: 'replace' });
    this.replaceNote = h('span', { class: 'quiet' });
    this.writeButton = h('button', { type: 'submit', class: 'primary', id: 'write' }, 'Write');
    this.deleteButton = h('button', { type: 'button', id: 'delete', onclick: () => this.deletion() }, 'Delete');
    this.title = h('h3', null, 'Write');
    this.editor = h('form', { class: 'editor', onsubmit: (e) => { e.preventDefault(); this.write(); } },
      this.title,
      h('label', { for: 'value', class: 'hidden' }, 'Value to write'), this.text,
      h('div', { class: 'row' },
        h('div', { class: 'field' }, h('label', { for: 'value-form' }, 'Written as'), this.form),
        h('div', { class: 'field grow' }, h('label', { for: 'type' }, 'Content type'), this.type)),
      h('div', { class: 'row check' }, this.replace, h('label', { for: 'replace' }, 'Replace what was read '), this.replaceNote),
      h('div', { class: 'row' }, this.writeButton, this.deleteButton),
      this.result);
    this.root = h('div', { class: 'card', id: 'value-card' },
      h('div', { class: 'card-head' }, h('h2', null, 'Value')),
      h('div', { class: 'card-body' }, this.found, this.editor));
    this.form.addEventListener('change', () => this.reform());
    this.replace.addEventListener('change', () => this.explainReplace());
    this.close();
  }

  close() {
    this.editor.hidden = true;
    this.found.replaceChildren(h('p', { class: 'empty' }, 'Enter a bucket and a key to read. Buckets are created automatically by the first write.'));
  }

  // open reads another key, or the same one again.
  open(bucket, key, name) {
    const other = this.bucket !== bucket || this.name !== name;
    Object.assign(this, { bucket, key, name });
    if (other) {
      this.busy.write = null;
      this.text.value = '';
      this.setForm('text');
      this.type.value = 'text/plain; charset=utf-8';
      this.seen('');
      this.found.replaceChildren();
    }
    if (!this.busy.write) this.result.replaceChildren();
    this.sending(this.busy.write !== null);
    this.editor.hidden = false;
    this.read();
  }

  path(parameters = {}) {
    const level = this.level();
    const query = new URLSearchParams({ ...(level ? { consistency: level } : {}), ...parameters }).toString();
    return `v1/buckets/${this.bucket}/keys/${percentEncoded(this.key)}${query ? `?${query}` : ''}`;
  }

  // once sends a request of the given kind and passes the response to then, unless a newer request
  // of that kind was sent. On failure, it shows the error in `where` and returns it. Otherwise it
  // returns null.
  async once(kind, options, where, then) {
    const mine = {};
    this.busy[kind] = mine;
    let failed = null;
    try {
      const answer = await call(this.path(), { waitMS, ...options });
      if (this.busy[kind] === mine) then(answer);
    } catch (error) {
      failed = error;
      if (this.busy[kind] === mine) where.replaceChildren(failure(error));
    }
    if (this.busy[kind] === mine) this.busy[kind] = null;
    return failed;
  }

  read() {
    if (!this.found.hasChildNodes()) this.found.replaceChildren(h('p', { class: 'empty' }, 'Reading …'));
    const typed = this.text.value;
    this.once('read', { headers: { Accept: 'application/json' } }, this.found, (answer) => this.show(answer, typed));
  }

  // show renders the result of a read. typed is the editor's content before the read. If the user
  // has edited it since, it is not overwritten.
  show(answer, typed) {
    const token = answer.headers.get('X-Starling-Context') ?? '';
    switch (answer.status) {
      case 200: this.showOne(answer, this.text.value === typed); break;
      case 300: this.showSiblings(parse(answer).siblings, answer, this.text.value === typed); break;
      case 404:
        if (!token) throw problemOf(answer);
        this.found.replaceChildren(h('p', { class: 'empty' }, 'The key has no value.'), asked(answer));
        this.title.textContent = 'Write a value';
        break;
      default: throw problemOf(answer);
    }
    this.seen(token);
  }

  showOne(answer, untouched) {
    const type = answer.headers.get('Content-Type') ?? '';
    const modified = answer.headers.get('Last-Modified');
    const expires = answer.headers.get('Starling-Expires-At');
    const facts = [size(answer.bytes.length), type, modified ? `written ${time(modified)}` : '', expires ? `expires ${time(expires)}` : ''];
    if (answer.bytes.length > mostShown) {
      this.found.replaceChildren(h('p', null, `The value is ${size(answer.bytes.length)}, which is too large to show here.`), h('p', { class: 'quiet' }, facts.filter(Boolean).join(' · ')), asked(answer));
      this.title.textContent = 'Write another value';
      return;
    }
    this.found.replaceChildren(h('p', { class: 'quiet' }, facts.filter(Boolean).join(' · ')), asked(answer));
    this.title.textContent = 'Its value';
    if (untouched) this.take(answer.bytes, type);
  }

  showSiblings(siblings, answer, untouched) {
    const shown = siblings.slice(0, 24).map((s) => ({ ...s, bytes: s.encoding === 'base64' ? fromBase64(s.value) : fromText(s.value) }));
    this.found.replaceChildren(
      h('p', { class: 'lead' }, h('span', { class: 'tag warn' }, `${siblings.length} values`), ` They were written concurrently, so ${siblings.length === 2 ? 'both' : 'all'} were kept. Choose one or write a merged value, which replaces ${siblings.length === 2 ? 'both' : 'all'}.`),
      h('div', { class: 'siblings' }, shown.map((s, i) => this.sibling(s, i))),
      siblings.length > shown.length ? h('p', { class: 'note' }, `${siblings.length - shown.length} more are not shown.`) : '',
      asked(answer));
    this.title.textContent = siblings.length === 2 ? 'Replace both with one value' : `Replace all ${siblings.length} with one value`;
    if (!untouched) return;
    this.text.value = '';
    this.setForm('text');
    if (siblings.every((s) => s.content_type === siblings[0].content_type)) this.type.value = siblings[0].content_type;
    this.text.setAttribute('placeholder', 'Use one of the values above, or write a new one.');
  }

  sibling(s, i) {
    const text = toText(s.bytes);
    const plain = editable(text);
    const body = plain ? text : toBase64(s.bytes);
    return h('article', { class: 'sibling', 'aria-label': `Value ${i + 1}` },
      h('h4', null, `Value ${i + 1}`, h('span', { class: 'quiet' }, ` ${size(s.bytes.length)}${plain ? '' : ', base64'}`)),
      h('pre', null, clip(body, 2000) || ' '),
      h('p', { class: 'quiet' }, `${s.content_type}, written ${time(s.modified)}`),
      h('p', { class: 'quiet' }, 'dot ', h('code', null, s.dot)),
      h('button', { type: 'button', onclick: () => { this.take(s.bytes, s.content_type); this.text.focus(); } }, 'Use this one'));
  }

  // take loads bytes into the editor, as text if that is lossless and otherwise as base64.
  take(bytes, type) {
    const text = toText(bytes);
    this.setForm(editable(text) ? 'text' : 'base64');
    this.text.value = this.form.value === 'text' ? text : toBase64(bytes);
    this.type.value = type || 'application/octet-stream';
  }

  setForm(form) {
    this.form.value = form;
    this.formWas = form;
  }

  // reform converts the editor's content between text and base64, if possible.
  reform() {
    const bytes = this.typed(this.formWas);
    const text = bytes && toText(bytes);
    if (bytes === null || (this.form.value === 'text' && !editable(text))) {
      this.result.replaceChildren(failure(new Problem(bytes === null ? 'The value is not base64.' : 'These bytes are not text, and are kept unchanged.')));
      this.form.value = this.formWas;
      return;
    }
    this.text.value = this.form.value === 'text' ? text : toBase64(bytes);
    this.formWas = this.form.value;
  }

  typed(form) {
    return form === 'base64' ? fromBase64(this.text.value) : fromText(this.text.value);
  }

  // seen records the context of a read, so that the next write replaces those values.
  seen(token) {
    this.context = token;
    this.replace.disabled = token === '';
    this.replace.checked = token !== '';
    this.explainReplace();
  }

  explainReplace() {
    this.replaceNote.textContent = this.replace.checked ? '' : 'The write will be stored as a sibling of any existing value. A linearizable bucket rejects it if the key has a value.';
  }

  write() {
    const body = this.typed(this.form.value);
    if (body === null) {
      this.result.replaceChildren(failure(new Problem('The value is not base64. Nothing was sent.')));
      return;
    }
    const headers = { Prefer: 'return=representation', 'Content-Type': this.type.value.trim() || 'application/octet-stream' };
    this.send('PUT', headers, body, 'Written');
  }

  // deletion asks for confirmation in the button itself.
  deletion() {
    if (this.deleteButton.dataset.sure) {
      this.unsure();
      this.send('DELETE', {}, undefined, 'Deleted');
      return;
    }
    this.deleteButton.dataset.sure = 'yes';
    this.deleteButton.textContent = 'Delete it now?';
    this.deleteButton.classList.add('danger');
    this.doubt = setTimeout(() => this.unsure(), 5000);
  }

  unsure() {
    clearTimeout(this.doubt);
    delete this.deleteButton.dataset.sure;
    this.deleteButton.textContent = 'Delete';
    this.deleteButton.classList.remove('danger');
  }

  // send performs a write. Resending an unchanged write after a failure counts as a retry, so it is
  // applied at most once.
  async send(method, headers, body, done) {
    const seen = this.replace.checked ? this.context : method === 'PUT' ? 'none' : null; // without a context, a delete removes all values
    const context = seen === null ? {} : { 'X-Starling-Context': seen };
    const what = JSON.stringify([method, this.path(), headers, context, body && toBase64(body)]);
    const id = this.failed.what === what ? this.failed.id : crypto.getRandomValues(new Uint32Array(4)).join('-');
    this.failed = { what: '', id: '' };
    this.sending(true);
    this.result.replaceChildren(h('p', { class: 'quiet' }, 'Sending …'));
    const options = { method, headers: { ...headers, ...context, 'Idempotency-Key': id }, body };
    const failed = await this.once('write', options, this.result, (answer) => {
      if (answer.status !== 200 && answer.status !== 204) throw problemOf(answer);
      this.seen(answer.headers.get('X-Starling-Context') ?? '');
      this.result.replaceChildren(receipt(done, answer));
      this.read();
      this.changed();
      this.wrote();
    });
    if (failed) this.failed = { what, id };
    this.sending(this.busy.write !== null);
  }

  // sending blocks further writes while one is in flight, because they would conflict with it.
  sending(is) {
    this.writeButton.disabled = is;
    this.deleteButton.disabled = is;
  }
}

// counts parses the X-Starling-Replicas header.
function counts(answer) {
  const m = /acked=(\d+) hinted=(\d+) required=(\d+)/.exec(answer.headers.get('X-Starling-Replicas') ?? '');
  return m && { acked: Number(m[1]), hinted: Number(m[2]), required: Number(m[3]) };
}

// asked describes the replicas that served a read.
function asked(answer) {
  const c = counts(answer);
  const by = answer.headers.get('X-Starling-Coordinator');
  if (!c) return '';
  const standIns = c.hinted > 0 ? ` and ${count(c.hinted, 'fallback', 'fallbacks')}` : '';
  return h('p', { class: 'quiet asked' }, `${count(c.acked, 'owner', 'owners')}${standIns} answered, ${c.required} ${c.required === 1 ? 'was' : 'were'} required${by ? `; asked through ${by}` : ''}.`);
}

// receipt describes the outcome of a write.
function receipt(done, answer) {
  const c = counts(answer);
  const by = answer.headers.get('X-Starling-Coordinator');
  const parts = [];
  if (c) parts.push(`${count(c.acked, 'owner has', 'owners have')} it on disk${c.hinted ? `, ${count(c.hinted, 'hint stands', 'hints stand')} in for owners that are out of reach` : ''}; ${c.required} ${c.required === 1 ? 'was' : 'were'} required.`);
  if (by) parts.push(`Coordinated by ${by}.`);
  const doc = answer.status === 200 ? parse(answer) : null;
  return h('div', { class: 'outcome ok' },
    h('p', null, h('b', null, `${done}.`), ` ${parts.join(' ')}`),
    Array.isArray(doc?.replicas) ? h('p', { class: 'quiet' }, list(doc.replicas.map((r) => `${r.node} ${r.outcome}${r.holder ? ` at ${r.holder}` : ''}`), 12)) : null);
}

// failure shows an error, and whether the write may have been applied anyway.
function failure(error) {
  const doc = error instanceof Problem ? error.doc : null;
  const open = doc?.maybe_applied === true || (error.status === 0 && error.message.startsWith('no '));
  return h('div', { class: 'outcome bad' },
    h('p', null, h('b', null, doc?.title ? `${doc.title}. ` : 'That failed. '), capital(error.message)),
    open && doc ? h('p', null, 'It may have been applied anyway: read the key to see.') : null,
    open && !doc ? h('p', null, 'A write may have been applied anyway: read the key to see.') : null);
}

const capital = (text) => text ? `${text[0].toUpperCase()}${text.slice(1)}${/[.?!]$/.test(text) ? '' : '.'}` : '';
