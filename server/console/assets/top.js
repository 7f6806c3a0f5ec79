// The Top view: the busiest buckets, users, keys and partition keys of the last minute, from /v1/top.

import { fromBase64, fromText, percentEncode } from './bytes.js';
import { h, redraw, redrawEach } from './dom.js';
import { isBrowsable, renderKey, renderKeyLink } from './listing.js';
import { formatBytes, formatCount, formatList, formatMilliseconds, formatNumber, formatPercent } from './text.js';

const columns = [
  ['Load', (r) => [formatPercent(r.load_percent, 100), h('span', { class: 'meter', vars: { '--part': r.load_percent / 100 } })]],
  ['Requests', (r) => formatNumber(r.requests)],
  ['Writes', (r) => formatNumber(r.writes)],
  ['Errors', (r) => (r.errors > 0 ? h('b', { class: 'errors' }, formatNumber(r.errors)) : '0')],
  ['Received', (r) => formatBytes(r.bytes_in)],
  ['Sent', (r) => formatBytes(r.bytes_out)],
  ['Median', (r) => formatMilliseconds(r.p50_ms)],
  ['p99', (r) => formatMilliseconds(r.p99_ms)],
];

const quiet = (text) => h('span', { class: 'quiet' }, text);

const rankings = [
  {
    field: 'buckets',
    title: 'Buckets by load',
    column: 'Bucket',
    renderName: (r) => [
      isBrowsable(r.bucket) ? h('a', { href: `#/buckets/${r.bucket}` }, r.bucket) : r.bucket,
      r.alias && quiet(r.alias === r.bucket ? ' name hidden' : ` ${r.alias}`)],
    describe: () => 'Load is the share of all requests, weighted by their cost and their duration. Errors include the requests that an overloaded node rejected.',
  },
  { field: 'users', title: 'Users by load', column: 'User', renderName: (r) => r.user ?? quiet('(anonymous)'), describe: () => '' },
  {
    field: 'keys',
    title: 'Keys by requests',
    column: 'Key',
    renderName: (r) => renderKeyName(r, 'key', renderKeyLink),
    describe: (doc) => describeKeys(doc.keys, doc.key_margin, 'key'),
  },
  {
    field: 'partition_keys',
    title: 'Partition keys by requests',
    column: 'Partition key',
    isOptional: true, // Most clusters have no bucket with a partition delimiter.
    renderName: (r) => renderKeyName(r, 'partition key', renderPrefixLink),
    describe: (doc) => describeKeys(doc.partition_keys, doc.partition_key_margin, 'partition key'),
  },
];

function renderPrefixLink(bucket, prefix) {
  return h('a', { class: 'key-name', href: `#/buckets/${bucket}/${percentEncode(prefix)}` }, renderKey(prefix));
}

function renderKeyName(r, noun, renderLink) {
  if (!r.key) return quiet(`A ${noun} in ${r.bucket}`);
  return [renderLink(r.bucket, r.key_encoding ? fromBase64(r.key) : fromText(r.key)), h('small', { class: 'quiet' }, `in ${r.bucket}`)];
}

function describeKeys(rows, margin, noun) {
  if (rows.length === 0) return `No ${noun} stands out.`;
  return [
    !rows[0].key && `Only an admin sees the names of ${noun}s.`,
    margin > 0 && `Only ${noun}s that stand out are listed. Each may have had up to ${formatCount(margin, 'more request', 'more requests')}.`,
  ].filter(Boolean).join(' ');
}

// mountRanking adds a card to the view, and returns a function that renders a document into it.
function mountRanking(view, { field, title, column, isOptional, renderName, describe }) {
  const body = h('tbody');
  const table = h('table', { class: 'stacks' },
    h('thead', null, h('tr', null, h('th', { scope: 'col' }, column), columns.map(([name]) => h('th', { scope: 'col', class: 'num' }, name)))), body);
  const note = h('p', { class: 'note' });
  const card = h('div', { class: 'card', id: `top-${field}`, hidden: true }, h('div', { class: 'card-head' }, h('h2', null, title)), table, note);
  view.append(card);

  return (doc) => {
    card.hidden = doc.total.requests === 0 || (isOptional === true && doc[field].length === 0);
    table.hidden = doc[field].length === 0;
    note.textContent = describe(doc);
    note.hidden = !note.textContent;

    // Only its position identifies a key whose name is hidden.
    const identify = (r) => JSON.stringify([r.bucket, r.user, r.key_encoding, r.key ?? (field.endsWith('keys') && doc[field].indexOf(r))]);
    redrawEach(body, doc[field], identify, (r) => r, (r) => h('tr', null,
      h('th', { scope: 'row' }, renderName(r)),
      columns.map(([name, render]) => h('td', { class: 'num', 'data-label': name }, render(r)))));
  };
}

// mount returns a function that renders the state of the poller for /v1/top.
export function mount(view) {
  const status = h('div', { class: 'top-status' });
  view.append(status);
  const renderers = rankings.map((ranking) => mountRanking(view, ranking));

  return ({ data: doc, error }) => {
    const summary = doc
      ? `${formatCount(doc.total.requests, 'request', 'requests')} and ${formatCount(doc.total.errors, 'error', 'errors')} in the last ${doc.seconds} s.`
      : 'Querying all members …';
    const warnings = [
      error && `The figures could not be updated: ${error.message}`,
      doc?.missing.length > 0 && `Requests to ${formatList(doc.missing)} are not included: no response.`,
      ...(doc?.users ?? []).filter((r) => r.slow > 0).map((r) => `Slow clients hold ${formatCount(r.slow, 'request', 'requests')} of ${r.user ?? '(anonymous)'}.`),
      ...(doc?.buckets ?? []).filter((r) => r.over_quota > 0).map((r) => `A quota refused ${formatCount(r.over_quota, 'write', 'writes')} to ${r.bucket}.`),
    ].filter(Boolean);

    redraw(status, [summary, warnings], () => [h('p', null, summary), warnings.map((text) => h('p', { class: 'errors' }, text))]);
    if (doc) renderers.forEach((render) => render(doc));
  };
}
