// The indexes of a bucket, at #/buckets/BUCKET?index=NAME. The page shows how far each member has
// built them, and runs the query in the URL's parameters, which have the names of the form's controls.

import { fetchJSON } from './api.js';
import { h, redraw } from './dom.js';
import { keysPerPage, renderDocumentList, renderEmpty, renderFailure } from './listing.js';
import { Poller } from './poll.js';
import { encodeCount, encodeQuery } from './query.js';
import { compareByName, formatBytes, formatCount, formatPercent } from './text.js';

const statusIntervalMS = 2000;
const partialWarning = 'Too few owners responded, so acknowledged writes may be missing.';
const plainText = { autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false' };

// indexURL returns the address of a query. params needs at least the name of an index.
export function indexURL(bucket, params) {
  return `#/buckets/${bucket}?${new URLSearchParams(params)}`;
}

// indexesOf returns the fields of each index in the properties of a bucket or a table.
export function indexesOf({ indexes, table }) {
  const defined = [table?.LocalSecondaryIndexes ?? [], table?.GlobalSecondaryIndexes ?? []].flat();
  return indexes ?? Object.fromEntries(defined.map((index) => [index.IndexName, index.KeySchema.map((key) => key.AttributeName)]));
}

// showIndexes renders the page below head. params holds the URL's parameters.
export function showIndexes(root, head, bucket, params, signal) {
  const focusedID = root.contains(document.activeElement) ? document.activeElement.id : '';
  const restoreFocus = () => { if (focusedID && document.activeElement === document.body) document.getElementById(focusedID)?.focus({ preventScroll: true }); };
  const status = h('div', { id: 'index-status' }, renderEmpty('Querying all members …'));
  const queryCard = h('div', { class: 'card' });
  const results = h('div', { id: 'key-page' });
  root.replaceChildren(h('div', { class: 'card' }, head, status), queryCard);
  watchStatus(status, bucket, signal);
  loadForm();

  // loadForm reads the bucket's properties, because the status waits for members that are down.
  async function loadForm() {
    try {
      const indexes = indexesOf((await fetchJSON(`v1/buckets/${bucket}`, { signal })).properties);
      if (!Object.hasOwn(indexes, params.get('index'))) {
        queryCard.replaceChildren(h('p', { class: 'note refusal', role: 'alert' }, `The bucket has no index named "${params.get('index')}".`));
        return;
      }

      queryCard.replaceChildren(h('div', { class: 'card-head' }, h('h2', null, 'Query')), renderForm(bucket, indexes, params, open), results);
      restoreFocus();
      if (params.has('action')) run();
    } catch (error) {
      queryCard.replaceChildren(renderFailure('The bucket could not be read', error, loadForm));
    }
  }

  function open(nextParams) {
    const url = indexURL(bucket, nextParams);
    if (location.hash === url) run();
    else location.hash = url;
  }

  async function run() {
    const post = (action, body) => fetchJSON(`v1/buckets/${bucket}/indexes/${params.get('index')}/${action}`, { method: 'POST', body, signal });
    results.replaceChildren(renderEmpty('Querying …'));
    try {
      if (params.get('action') === 'count') results.replaceChildren(renderCount(await post('count', encodeCount(params))));
      else results.replaceChildren(...renderPage(await post('query', encodeQuery(params, keysPerPage))));
    } catch (error) {
      results.replaceChildren(renderFailure('The query failed', error, run));
    }
    restoreFocus();
    results.scrollIntoView({ block: 'nearest' });
  }

  function renderPage(page) {
    const isFirst = !params.get('cursor');
    const button = (id, name, disabled, cursor) => h('button', { type: 'button', id, disabled, onclick: () => open({ ...Object.fromEntries(params), cursor }) }, name);
    const buttons = !(isFirst && page.complete) && [button('first-page', 'First', isFirst, ''), button('next-page', 'Next', page.complete, page.cursor)];
    return [renderOutcome(describePage(page, isFirst), page.partial, buttons), renderDocumentList(bucket, page.keys)];
  }
}

function describePage({ keys, complete }, isFirst) {
  if (keys.length > 0) return `${formatCount(keys.length, 'document', 'documents')}${!complete ? ' on this page' : isFirst ? '' : ' on this last page'}.`;
  if (!complete) return 'No document on this page matches. More may follow.';
  return isFirst ? 'No document matches.' : 'There are no more documents.';
}

function renderCount({ count, estimated, partial }) {
  return renderOutcome(`${estimated ? 'About ' : ''}${formatCount(count, 'document matches', 'documents match')}.`, partial);
}

function renderOutcome(text, isPartial, buttons) {
  return h('div', { class: 'pager' }, h('p', { role: 'status' }, text, isPartial && [h('span', { class: 'tag warn' }, 'partial'), ` ${partialWarning}`]), buttons);
}

// renderForm calls open with the parameters of the query that the user submits.
function renderForm(bucket, indexes, params, open) {
  const id = (name) => `query-${name}`;
  const input = (name, placeholder) => h('input', { id: id(name), name, value: params.get(name), placeholder, ...plainText });
  const select = (name, options, props) => h('select', { id: id(name), name, ...props }, options.map(([value, text]) => h('option', { value, selected: params.get(name) === value }, text)));
  const field = (name, label, control) => h('div', { class: 'field grow' }, h('label', { for: id(name) }, label), control);
  const bound = (name, label, operators) => field(name, label, h('div', { class: 'joined' }, input(name, 'No bound'),
    select(`${name}-operator`, [[operators[0], 'included'], [operators[1], 'excluded']], { 'aria-label': `${label}: included or excluded` })));

  function submit(event) {
    event.preventDefault();
    open([...new FormData(event.target, event.submitter)].filter(([, value]) => value !== ''));
  }

  return h('form', { class: 'card-body query-form', onsubmit: submit },
    h('div', { class: 'row' },
      field('index', 'Index', select('index', Object.keys(indexes).map((name) => [name, name]), { onchange: (e) => { location.hash = indexURL(bucket, { index: e.target.value }); } })),
      indexes[params.get('index')].map((pointer, i) => field(`equal${i}`, [h('code', null, pointer), ' equals'], input(`equal${i}`, 'Any value')))),
    h('div', { class: 'row' },
      bound('from', 'Next field from', ['gte', 'gt']),
      bound('to', 'Next field to', ['lte', 'lt']),
      field('order', 'Order', select('order', [['', 'Ascending'], ['descending', 'Descending']]))),
    field('where', 'Filter, with one condition on each line', h('textarea', { id: id('where'), name: 'where', rows: 2, placeholder: '/price < 10', ...plainText }, params.get('where'))),
    h('p', { class: 'note' }, 'A value is JSON if possible, and otherwise a string: ', h('code', null, '42'), ' is a number, and ', h('code', null, '"42"'),
      ' is a string. The first field may have several values, such as ', h('code', null, '["ada","bob"]'), '. The bounds apply to the first field without a value.'),
    h('div', { class: 'row check' },
      h('input', { type: 'checkbox', id: id('partial'), name: 'partial', checked: params.has('partial') }),
      h('label', { for: id('partial') }, 'Accept a partial result')),
    h('div', { class: 'row' },
      h('button', { type: 'submit', id: id('run'), name: 'action', value: 'query', class: 'primary' }, 'Query'),
      h('button', { type: 'submit', id: id('count'), name: 'action', value: 'count' }, 'Count')));
}

// watchStatus keeps the state of the indexes in element current, until every member is ready.
function watchStatus(element, bucket, signal) {
  const fetchStatus = async (pollSignal) => (document.hidden ? poller.data : fetchJSON(`v1/buckets/${bucket}/indexes`, { signal: pollSignal }));
  const poller = new Poller(fetchStatus, statusIntervalMS, () => {
    const { data: doc, error } = poller;
    if (error ? error.status === 403 : doc?.indexes.every((index) => index.nodes.every((n) => n.state === 'ready'))) poller.stop();

    redraw(element, [doc, error?.message], () => [
      doc && renderStatus(bucket, doc.indexes),
      error && renderFailure('The state of the indexes is unknown', error, () => poller.pollNow())]);
  });

  signal.addEventListener('abort', () => poller.stop());
  poller.start();
}

function renderStatus(bucket, indexes) {
  if (indexes.length === 0) return renderEmpty('Add an index with ', h('code', null, `starling bucket update ${bucket} --index NAME=/FIELD`), '.');

  return h('table', { class: 'stacks' },
    h('thead', null, h('tr', null, ['Index', 'Fields', 'State', 'Members'].map((name) => h('th', { scope: 'col' }, name)))),
    h('tbody', null, indexes.map(({ name, fields, ready, nodes }) => h('tr', null,
      h('th', { scope: 'row' }, h('a', { href: indexURL(bucket, { index: name }) }, name)),
      h('td', { 'data-label': 'Fields' }, h('code', null, fields.join(', '))),
      h('td', { 'data-label': 'State' }, h('span', { class: `tag ${ready ? 'ok' : 'warn'}` }, ready ? 'ready' : 'not ready')),
      h('td', { 'data-label': 'Members', class: 'all' }, h('ul', null, nodes.map((n) => ({ ...n, name: n.node })).sort(compareByName).map(renderMember)))))));
}

function renderMember({ name, state, reason, progress, disk_bytes: size }) {
  if (state === 'unreachable') return h('li', null, h('b', null, name), ' ', h('span', { class: 'refusal' }, state));
  return h('li', null, h('b', null, name), ` ${state === 'building' ? `${formatPercent(progress, 1)} built` : state}${reason ? `, because ${reason}` : ''}, `,
    h('span', { class: 'quiet', title: 'The compressed size of the entries, without the most recent writes' }, formatBytes(size)),
    state === 'building' && h('span', { class: 'meter', vars: { '--part': progress } }));
}
