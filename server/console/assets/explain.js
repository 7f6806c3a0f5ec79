// Shows the state of a key on every node, explained for first-time users.

import { h } from './dom.js';
import { count, list, number, time } from './text.js';

// explanation shows the JSON of /v1/explain.
export function explanation(doc) {
  const replicas = Array.isArray(doc.replicas) ? doc.replicas : [];
  const names = namesOf(replicas);
  const of = (role) => replicas.filter((r) => r.role === role).map((r) => r.node);
  return h('div', { class: 'card-body' },
    h('p', { class: 'lead' }, agreement(doc, replicas), ' ', sentence(doc.verdict)),
    h('p', { class: 'quiet' }, `The key falls into partition ${number(doc.partition)}. ${owners(of('owner'))}${pending(of('pending'))}${fallbacks(of('fallback'))}`),
    h('table', { class: 'stacks' },
      h('caption', { class: 'hidden' }, 'State of the key on each node'),
      h('thead', null, h('tr', null, ['Node', 'Role', 'Copy', 'Values in it', 'Has seen', 'Hints', 'Merkle leaf'].map((c) => h('th', { scope: 'col' }, c)))),
      h('tbody', null, replicas.filter(worthARow).map((r) => row(r, names)))),
    idle(replicas),
    h('p', { class: 'note' }, replicas.some((r) => r.promised) ? ballotsNote : 'Copies with the same letter are equal. For each actor (a node, while it owns the partition), a copy has seen the writes up to a number. A copy that has seen more replaces one that has seen less. If each has seen something that the other has not, they are merged, and both values are kept: as siblings, unless the bucket resolves conflicts itself.'));
}

const ballotsNote = 'Copies with the same letter are equal. The bucket is linearizable: a value is chosen once a majority of the owners has accepted its ballot, and a node that has promised a ballot votes for no lower one.';

// agreement summarizes the replicas, distinguishing those that differ from those that are unknown.
function agreement(doc, replicas) {
  if (doc.agree) return h('span', { class: 'tag ok' }, 'copies agree');
  const answered = replicas.filter((r) => !r.error && (r.role === 'owner' || r.role === 'pending'));
  const differ = new Set(answered.map((r) => r.hash)).size > 1;
  return h('span', { class: 'tag warn' }, differ ? 'copies differ' : 'not all answered');
}

const sentence = (text) => {
  const s = String(text ?? '');
  return s ? `${s[0].toUpperCase()}${s.slice(1)}.` : '';
};

const owners = (names) => names.length === 0 ? '' : `${list(names, 8)} ${names.length === 1 ? 'owns' : 'own'} it. `;
const pending = (names) => names.length === 0 ? '' : `${list(names, 8)} will, and ${names.length === 1 ? 'is' : 'are'} bootstrapping. `;
const fallbacks = (names) => names.length === 0 ? '' : `While an owner is down, ${names.slice(0, 3).join(', then ')} ${names.length === 1 ? 'stands' : 'stand'} in.`;

// worthARow reports whether a replica gets its own row. Healthy, empty fallbacks share one line.
function worthARow(r) {
  return r.role !== 'fallback' || r.hash || r.hints > 0 || r.error;
}

function idle(replicas) {
  const rest = replicas.filter((r) => !worthARow(r)).map((r) => r.node);
  return rest.length === 0 ? null : h('p', { class: 'quiet' }, `${list(rest, 8)} ${rest.length === 1 ? 'holds' : 'hold'} no data for this key, as expected.`);
}

// namesOf assigns a letter to each distinct replica state, in node order.
function namesOf(replicas) {
  const letters = new Map();
  const add = (hash) => {
    if (hash && !letters.has(hash)) letters.set(hash, letters.size < 26 ? String.fromCharCode(65 + letters.size) : String(letters.size + 1));
  };
  for (const r of replicas) {
    add(r.hash);
    for (const held of r.held_for ?? []) add(held.hash);
  }
  return letters;
}

function row(r, names) {
  const cell = (column, ...content) => h('td', { 'data-label': column }, content);
  const head = h('th', { scope: 'row' }, r.node);
  if (r.error) {
    return h('tr', { class: 'bad' }, head, cell('Role', r.role),
      h('td', { 'data-label': 'Copy', colspan: 5, class: 'all' }, h('span', { class: 'tag bad' }, 'no answer'), ' ', h('span', { class: 'quiet' }, r.error)));
  }
  return h('tr', null, head, cell('Role', r.role),
    cell('Copy', r.hash ? [copy(r.hash, names), r.hinted ? h('span', { class: 'quiet' }, ' in a hint') : null] : h('span', { class: 'quiet' }, 'none')),
    cell('Values in it', values(r.siblings ?? [])),
    cell('Has seen', r.promised ? `accepted ${r.accepted}, promised ${r.promised}` : vector(r.vector ?? {})),
    cell('Hints', r.hints > 0 ? h('ul', { class: 'plain' }, (r.held_for ?? []).map((f) => h('li', null, `for ${f.node}: `, copy(f.hash, names)))) : '–'),
    cell('Merkle leaf', r.leaf ? h('span', { title: `Sum of the leaf: ${r.leaf.sum}` }, `${number(r.leaf.number)}, ${count(r.leaf.keys, 'key', 'keys')}`) : '–'));
}

function copy(hash, names) {
  const letter = names.get(hash) ?? '?';
  return h('span', { class: `copy copy-${(letter.charCodeAt(0) - 65) % 6}`, title: `Hash ${hash}` }, h('b', null, letter), h('code', null, String(hash).slice(0, 8)));
}

function values(siblings) {
  if (siblings.length === 0) return h('span', { class: 'quiet' }, '–');
  return h('ul', { class: 'plain' }, siblings.slice(0, 20).map((s) => h('li', { title: `Dot ${s.dot}` },
    s.deleted ? 'deleted' : count(s.bytes, 'byte', 'bytes'), h('span', { class: 'quiet' }, `, ${time(s.modified)}`), s.expires ? h('span', { class: 'quiet' }, `, expires ${time(s.expires)}`) : null)));
}

function vector(seen) {
  const entries = Object.entries(seen);
  if (entries.length === 0) return h('span', { class: 'quiet' }, '–');
  return h('span', { class: 'vector' }, entries.sort().slice(0, 12).map(([actor, n]) => h('code', { title: `Actor ${actor}` }, `${actor.slice(0, 4)}·${n}`)));
}
