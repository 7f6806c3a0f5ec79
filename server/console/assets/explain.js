// Shows the state of a key on every node, explained for first-time users.

import { h } from './dom.js';
import { formatCount, formatList, formatNumber, formatTime } from './text.js';

// renderExplanation renders the response of /v1/explain.
export function renderExplanation(doc) {
  const replicas = Array.isArray(doc.replicas) ? doc.replicas : [];
  const names = assignLetters(replicas);
  const nodesWithRole = (role) => replicas.filter((r) => r.role === role).map((r) => r.node);
  return h('div', { class: 'card-body' },
    h('p', { class: 'lead' }, renderAgreement(doc, replicas), ' ', toSentence(doc.verdict)),
    h('p', { class: 'quiet' }, `${describeKey(doc)} falls into partition ${formatNumber(doc.partition)}. ${describeOwners(nodesWithRole('owner'))}${describePending(nodesWithRole('pending'))}${describeFallbacks(nodesWithRole('fallback'))}`),
    h('table', { class: 'stacks' },
      h('caption', { class: 'hidden' }, 'State of the key on each node'),
      h('thead', null, h('tr', null, ['Node', 'Role', 'Replica', 'Values', 'Version', 'Hints', 'Merkle leaf'].map((c) => h('th', { scope: 'col' }, c)))),
      h('tbody', null, replicas.filter(needsOwnRow).map((r) => renderRow(r, names)))),
    renderEmptyFallbacks(replicas),
    h('p', { class: 'note' }, replicas.some((r) => r.promised) ? ballotsNote : 'Replicas with the same letter are equal. The version is a version vector: for each actor (a node, while it owns the partition), it shows the latest write that the replica has seen. A replica with a newer version replaces an older one. If each replica has writes that the other lacks, they are merged, and both values are kept as siblings unless the bucket resolves conflicts itself.'));
}

const ballotsNote = 'Replicas with the same letter are equal. The bucket is linearizable: a value is chosen once a majority of the owners has accepted its ballot, and a node that has promised a ballot rejects lower ballots.';

// renderAgreement summarizes the replicas, distinguishing those that differ from those that are
// unknown.
function renderAgreement(doc, replicas) {
  if (doc.agree) return h('span', { class: 'tag ok' }, 'replicas agree');
  const responded = replicas.filter((r) => !r.error && (r.role === 'owner' || r.role === 'pending'));
  const replicasDiffer = new Set(responded.map((r) => r.hash)).size > 1;
  return h('span', { class: 'tag warn' }, replicasDiffer ? 'replicas differ' : 'not all responded');
}

const toSentence = (text) => {
  const s = String(text ?? '');
  return s ? `${s[0].toUpperCase()}${s.slice(1)}.` : '';
};

const describeOwners = (names) => names.length === 0 ? '' : `${formatList(names, 8)} ${names.length === 1 ? 'owns' : 'own'} it. `;
const describePending = (names) => names.length === 0 ? '' : `${formatList(names, 8)} ${names.length === 1 ? 'is a pending owner' : 'are pending owners'}, still bootstrapping. `;
const describeFallbacks = (names) => names.length === 0 ? '' : `While an owner is down, ${names.slice(0, 3).join(', then ')} ${names.length === 1 ? 'acts as the fallback' : 'act as fallbacks'}.`;

// needsOwnRow reports whether a replica gets its own row. Healthy, empty fallbacks share one line.
function needsOwnRow(r) {
  return r.role !== 'fallback' || r.hash || r.hints > 0 || r.error;
}

function renderEmptyFallbacks(replicas) {
  const rest = replicas.filter((r) => !needsOwnRow(r)).map((r) => r.node);
  return rest.length === 0 ? null : h('p', { class: 'quiet' }, `${formatList(rest, 8)} ${rest.length === 1 ? 'holds' : 'hold'} no data for this key, as expected.`);
}

// assignLetters assigns a letter to each distinct replica state, in node order.
function assignLetters(replicas) {
  const letters = new Map();
  const add = (hash) => {
    if (hash && !letters.has(hash)) letters.set(hash, letters.size < 26 ? String.fromCharCode(65 + letters.size) : String(letters.size + 1));
  };
  for (const r of replicas) {
    add(r.hash);
    for (const hint of r.held_for ?? []) add(hint.hash);
  }
  return letters;
}

function renderRow(r, names) {
  const cell = (column, ...content) => h('td', { 'data-label': column }, content);
  const head = h('th', { scope: 'row' }, r.node);
  if (r.error) {
    return h('tr', { class: 'bad' }, head, cell('Role', r.role),
      h('td', { 'data-label': 'Replica', colspan: 5, class: 'all' }, h('span', { class: 'tag bad' }, 'no response'), ' ', h('span', { class: 'quiet' }, r.error)));
  }
  return h('tr', null, head, cell('Role', r.role),
    cell('Replica', r.hash ? [renderReplicaBadge(r.hash, names), r.hinted ? h('span', { class: 'quiet' }, ' in a hint') : null] : h('span', { class: 'quiet' }, 'none')),
    cell('Values', renderSiblings(r.siblings ?? [])),
    cell('Version', r.promised ? `accepted ${r.accepted}, promised ${r.promised}${r.locked_by ? `, locked by a transaction at ${r.locked_by}` : ''}` : renderVersionVector(r.vector ?? {})),
    cell('Hints', r.hints > 0 ? h('ul', { class: 'plain' }, (r.held_for ?? []).map((f) => h('li', null, `for ${f.node}: `, renderReplicaBadge(f.hash, names)))) : '–'),
    cell('Merkle leaf', r.leaf ? h('span', { title: `Sum of the leaf: ${r.leaf.sum}` }, `leaf no. ${formatNumber(r.leaf.number)}, with ${formatCount(r.leaf.keys, 'key', 'keys')}`) : '–'));
}

function renderReplicaBadge(hash, names) {
  const letter = names.get(hash) ?? '?';
  return h('span', { class: `copy copy-${(letter.charCodeAt(0) - 65) % 6}`, title: `Hash ${hash}` }, h('b', null, letter), h('code', null, String(hash).slice(0, 8)));
}

function renderSiblings(siblings) {
  if (siblings.length === 0) return h('span', { class: 'quiet' }, '–');
  return h('ul', { class: 'plain' }, siblings.slice(0, 20).map((s) => h('li', { title: `Dot ${s.dot}` },
    s.deleted ? 'deleted' : formatCount(s.bytes, 'byte', 'bytes'), h('span', { class: 'quiet' }, `, ${formatTime(s.modified)}`), s.expires ? h('span', { class: 'quiet' }, `, expires ${formatTime(s.expires)}`) : null)));
}

function renderVersionVector(versions) {
  const entries = Object.entries(versions);
  if (entries.length === 0) return h('span', { class: 'quiet' }, '–');
  return h('span', { class: 'vector' }, entries.sort().slice(0, 12).map(([actor, n]) => h('code', { title: `Actor ${actor}` }, `${actor.slice(0, 4)}·${n}`)));
}

function describeKey({ partition_key: key, partition_key_encoding: encoding }) {
  return key === undefined ? 'The key' : `The partition key ${JSON.stringify(key)}${encoding ? ` (${encoding})` : ''}`;
}
