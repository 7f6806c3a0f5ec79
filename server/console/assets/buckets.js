// The Buckets view. It lists the buckets at #/buckets, and one page of a bucket's keys at
// #/buckets/BUCKET/PREFIX/CURSOR/AFTER/BEFORE/ORDER. The URL holds the position, so that links and
// the Back button work. #/buckets/BUCKET?index=NAME is the page of indexes.js.

import { fetchJSON } from './api.js';
import { fromText, percentDecode, percentEncode, toText } from './bytes.js';
import { h } from './dom.js';
import { indexesOf, indexURL, showIndexes } from './indexes.js';
import { fetchKeys, fetchPreviousCursor, isBrowsable, renderEmpty, renderFailure, renderKeyList } from './listing.js';
import { formatBytes, formatCount, formatNumber } from './text.js';

const maxRows = 200;

// show renders the view for the URL segments in path. grants are the user's permissions. signal
// aborts the view's requests when the user navigates away.
export function show(root, path, { grants, signal }) {
  const [first = '', ...position] = path;
  const [bucket, query] = first.split('?');
  const [prefix = [], cursor = [], after = [], before = []] = position.map(percentDecode);
  const range = { prefix, cursor, after, before, reverse: position[4] === 'descending' };
  if (!bucket) showBuckets(root, grants, signal);
  else if (isBrowsable(bucket) && query) showIndexes(root, renderHead(bucket, h('a', { href: `#/buckets/${bucket}` }, 'List the keys')), bucket, new URLSearchParams(query), signal);
  else if (isBrowsable(bucket) && prefix && cursor && after && before) showKeys(root, bucket, range, grants, signal);
  else root.replaceChildren(h('div', { class: 'card' }, renderHead(bucket), renderEmpty('This address is not valid, or it names the bucket "." or "..", which only the command line can list.')));
}

function showBuckets(root, grants, signal) {
  const filter = h('input', { id: 'bucket-filter', type: 'search', placeholder: 'Filter by name', 'aria-label': 'Filter by name', autocapitalize: 'off', spellcheck: 'false', oninput: render });
  const table = h('div', { class: 'bucket-table' });
  const footer = h('div', { role: 'status' });
  root.replaceChildren(h('div', { class: 'card' }, h('div', { class: 'card-head' }, h('h2', null, 'Buckets'), filter), table, footer));

  // A node does not list an undeclared bucket to a user who may see only some of its keys.
  const granted = new Set(grants.map((g) => g.bucket ?? '').filter(isBrowsable));
  const buckets = new Map([...granted].map((name) => [name, { name }]));
  let isComplete = false;
  load();

  // load shows the declared buckets first, because counting is slower and fails while a partition
  // has no reachable owner.
  async function load(after = '') {
    footer.replaceChildren(h('p', { class: 'note' }, 'Counting keys …'));
    try {
      if (!after) add(await fetchJSON('v1/buckets', { signal }));
      const doc = await fetchJSON(`v1/buckets?count=estimate${after && `&after=${after}`}`, { signal, waitMS: 60_000 });
      isComplete = !doc.next;
      add(doc);
      footer.replaceChildren(isComplete ? '' : h('div', { class: 'pager' },
        h('p', null, `Buckets after ${doc.next} have not been counted.`), h('button', { type: 'button', onclick: () => load(doc.next) }, 'Count more')));
    } catch (error) {
      footer.replaceChildren(renderFailure('Keys could not be counted, so buckets may be missing', error, () => load(after)));
    }
  }

  function add(doc) {
    // The node also lists dropped buckets, which are not declared and store nothing.
    for (const b of doc.buckets) if (b.declared || b.usage?.bytes > 0 || granted.has(b.name)) buckets.set(b.name, b);
    render();
  }

  function render() {
    const wanted = filter.value.trim();
    const names = [...buckets.keys()].filter((name) => name.toLowerCase().includes(wanted.toLowerCase())).sort();
    if (names.length > 0) {
      table.replaceChildren(renderTable(names.slice(0, maxRows).map((name) => buckets.get(name))),
        names.length > maxRows ? h('p', { class: 'note' }, `Showing ${maxRows} of ${formatNumber(names.length)} buckets. Use the filter to find the others.`) : '');
    } else if (wanted) {
      table.replaceChildren(renderEmpty('No listed bucket matches. ', isBrowsable(wanted) && h('a', { href: `#/buckets/${wanted}` }, `Open ${wanted} anyway`)));
    } else if (!isComplete) {
      table.replaceChildren();
    } else {
      table.replaceChildren(isAdmin(grants)
        ? renderEmpty('There are no buckets yet. A bucket appears when you ', h('a', { href: '#/keys' }, 'write its first key'), '.')
        : renderEmpty('Your permissions cover no listed bucket. An admin can add some with ', h('code', null, 'starling user grant'), '.'));
    }
  }
}

const approximate = (usage, text) => (usage?.estimated ? `about ${text}` : text);
const trimDuration = (text) => text?.replace(/(?<=[hm])(0m)?0s$/, '').replace(/^(\d+)h$/, (all, hours) => (hours % 24 ? all : `${hours / 24}d`));

// Each column has a heading, a function from a bucket to its text, and an optional class.
const columns = [
  ['Keys', ({ usage }) => approximate(usage, formatNumber(usage?.keys)), 'num'],
  ['Size', ({ usage }) => approximate(usage, formatBytes(usage?.bytes)), 'num'],
  ['Live', ({ usage }) => approximate(usage, formatBytes(usage?.live_bytes)), 'num'],
  ['Quota', renderQuota],
  ['Conflicts', ({ properties: p }) => (p?.table ? `${p.conflicts} (DynamoDB table)` : p?.conflicts)],
  ['Consistency', ({ properties: p }) => p && [p.consistency, p.r && `r=${p.r}`, p.w && `w=${p.w}`, !p.sloppy && 'strict', p.multi && `multi=${p.multi}`].filter(Boolean).join(', ')],
  ['Delimiter', ({ properties: p }) => p && (JSON.stringify(p.partition_delimiter) ?? 'none')],
  ['Default TTL', ({ properties: p }) => p && (trimDuration(p.ttl) ?? 'none')],
  ['Change feed', ({ properties: p }) => p && (trimDuration(p.changes) ?? 'off')],
  ['Indexes', ({ properties: p }) => p && (Object.keys(indexesOf(p)).length || 'none')],
];

// renderQuota shows how much of a bucket's quota is used. A user who may not list the whole bucket
// sees only the limit.
function renderQuota({ quota, properties: p }) {
  if (!quota) return p && (p.max_bytes ? formatBytes(p.max_bytes) : 'none');

  const { used_bytes: used, max_bytes: max } = quota;
  const level = used >= max ? 'bad' : used >= 0.8 * max ? 'warn' : '';
  return h('span', { class: 'quota' },
    `${formatBytes(used)} of ${formatBytes(max)}`,
    used >= max && h('span', { class: 'tag bad', title: 'Writes that would add data fail.' }, 'full'),
    quota.shared && h('span', { class: 'tag', title: 'All undeclared buckets share this quota.' }, 'shared'),
    quota.counting && h('span', { class: 'tag', title: 'Older data is still being counted.' }, 'counting'),
    h('span', { class: `meter ${level}`, 'aria-hidden': 'true', vars: { '--part': String(Math.min(1, used / max)) } }));
}

function renderTable(buckets) {
  return h('table', { class: 'stacks' },
    h('thead', null, h('tr', null, h('th', { scope: 'col' }, 'Bucket'), columns.map(([name, , style]) => h('th', { scope: 'col', class: style }, name)))),
    h('tbody', null, buckets.map((b) => h('tr', null,
      h('th', { scope: 'row' }, h('a', { href: `#/buckets/${b.name}` }, b.name),
        b.declared === false && h('span', { class: 'tag', title: 'The bucket has the default properties.' }, 'undeclared')),
      columns.map(([name, text, style]) => h('td', { class: style, 'data-label': name }, text(b) ?? '–'))))));
}

function pageURL(bucket, { prefix, cursor = [], after = [], before = [], reverse }) {
  return ['#/buckets', bucket, ...[prefix, cursor, after, before].map(percentEncode), reverse ? 'descending' : ''].join('/').replace(/\/+$/, '');
}

// linkIndexes fills in note if the bucket has indexes.
function linkIndexes(note, bucket, indexes) {
  const links = Object.keys(indexes).map((index) => h('a', { href: indexURL(bucket, { index }) }, index));
  note.append('Query an index, or see its state: ', ...links.flatMap((link, i) => [link, i < links.length - 1 ? ', ' : '.']));
  note.hidden = links.length === 0;
}

// describeDelimiter fills in note if the bucket has a partition delimiter.
function describeDelimiter(note, delimiter, prefix) {
  if (!delimiter) return;

  const isDelimited = new TextDecoder().decode(Uint8Array.from(prefix)).includes(delimiter);
  note.append('The partition delimiter is ', h('code', null, JSON.stringify(delimiter)),
    isDelimited ? ', so this listing reads one partition.' : '. Include it in the prefix to read one partition instead of all.');
  note.hidden = false;
}

function showKeys(root, bucket, range, grants, signal) {
  const { prefix, cursor, after, before } = range;
  const focusedID = root.contains(document.activeElement) ? document.activeElement.id : '';
  const restoreFocus = () => { if (focusedID && document.activeElement === document.body) document.getElementById(focusedID)?.focus({ preventScroll: true }); };
  const field = (id, label, placeholder) => h('div', { class: 'field grow' }, h('label', { for: id }, label),
    h('input', { id, value: toText(Uint8Array.from(range[id])), placeholder, autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false' }));
  const order = h('select', { id: 'order', onchange: () => order.form.requestSubmit() }, h('option', null, 'Ascending'), h('option', null, 'Descending'));
  order.value = range.reverse ? 'Descending' : 'Ascending';
  const delimiterNote = h('p', { id: 'delimiter', class: 'note', hidden: true });
  const indexNote = h('p', { id: 'index-links', class: 'note', hidden: true });
  const results = h('div', { id: 'key-page' });
  const allowed = listablePrefixes(grants, bucket);
  root.replaceChildren(h('div', { class: 'card' },
    renderHead(bucket, h('a', { href: `#/keys/${bucket}` }, 'Read or write a key')),
    h('form', { class: 'card-body', onsubmit: submit },
      h('div', { class: 'row key-range' },
        field('prefix', 'Keys that start with', 'All keys'),
        field('after', 'After the key', 'No lower bound'),
        field('before', 'Before the key', 'No upper bound'),
        h('div', { class: 'field' }, h('label', { for: 'order' }, 'Order'), order),
        h('button', { type: 'submit', id: 'list', class: 'primary' }, 'List')),
      delimiterNote,
      indexNote,
      allowed.length > 0 && !allowed.includes('') && h('p', { class: 'note' }, 'You may list only the keys that start with ',
        allowed.map((p, i) => [i > 0 && ' or ', h('a', { href: pageURL(bucket, { prefix: fromText(p) }) }, h('code', null, p))]), '.')),
    results));
  restoreFocus();
  load();
  fetchJSON(`v1/buckets/${bucket}`, { signal }).then(({ properties }) => {
    describeDelimiter(delimiterNote, properties.partition_delimiter, prefix);
    linkIndexes(indexNote, bucket, indexesOf(properties));
  }, () => {}); // The listing reports any error.

  function submit(event) {
    event.preventDefault();
    const read = (id) => fromText(event.target.elements[id].value);
    const url = pageURL(bucket, { prefix: read('prefix'), after: read('after'), before: read('before'), reverse: order.value === 'Descending' });
    if (location.hash === url) load();
    else location.hash = url;
  }

  async function load() {
    results.replaceChildren(renderEmpty('Listing keys …'));
    try {
      const { keys, next } = await fetchKeys(bucket, { ...range, signal });
      results.replaceChildren(renderKeyList(bucket, keys, signal), renderPager(keys.length, next));
      restoreFocus();
    } catch (error) {
      results.replaceChildren(renderFailure('The keys could not be listed', error, load));
    }
  }

  function openPage(start) {
    location.hash = pageURL(bucket, { ...range, cursor: start });
  }

  async function openPreviousPage() {
    try {
      openPage(await fetchPreviousCursor(bucket, { ...range, signal }));
    } catch (error) {
      results.replaceChildren(renderFailure('The keys could not be listed', error, openPreviousPage));
    }
  }

  function renderPager(count, next) {
    const isFirst = cursor.length === 0;
    const button = (id, name, disabled, onclick) => h('button', { type: 'button', id, disabled, onclick }, name);
    return h('div', { class: 'pager' }, h('p', { role: 'status' }, describePage(count, next)),
      (next !== null || !isFirst) && [
        button('first-page', 'First', isFirst, () => openPage([])),
        button('previous-page', 'Previous', isFirst, openPreviousPage),
        button('next-page', 'Next', !next, () => openPage(next))]);
  }

  function describePage(count, next) {
    if (count > 0) return `${formatCount(count, 'key', 'keys')}${next ? ' on this page' : cursor.length > 0 ? ' on this last page' : ''}`;
    if (next) return 'This range has only deleted or expired keys. More keys may follow.';
    if (cursor.length > 0) return 'There are no more keys.';
    if (!allowed.includes('')) return 'There are no keys here that you may list.';
    if (after.length > 0 || before.length > 0) return 'No key is in this range.';
    return prefix.length > 0 ? 'No key starts with this prefix.' : 'The bucket is empty.';
  }
}

function isAdmin(grants) {
  return grants.some((g) => g.right === 'admin');
}

// listablePrefixes returns the prefixes that the user may list in a bucket. The node silently omits
// all other keys, so the view uses them to explain an incomplete listing.
function listablePrefixes(grants, bucket) {
  if (isAdmin(grants)) return [''];
  const matches = (pattern) => (pattern.endsWith('*') ? bucket.startsWith(pattern.slice(0, -1)) : bucket === pattern);
  return grants.filter((g) => g.right === 'list' && matches(g.bucket)).map((g) => g.prefix ?? '');
}

function renderHead(bucket, action) {
  return h('div', { class: 'card-head' }, h('h2', null, h('a', { href: '#/buckets' }, 'Buckets'), h('span', { class: 'quiet' }, ' / '), bucket), action);
}
