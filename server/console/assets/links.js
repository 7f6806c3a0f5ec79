// The card for links to other clusters. It has a row for each bucket and other site, and is hidden
// if no bucket is linked.

import { h, redraw } from './dom.js';
import { formatDuration, formatNumber } from './text.js';

// Only in these states does the other site report how many keys are waiting.
const connectedStates = ['following', 'copying', 'blocked'];

const columns = [
  ['Site', (l) => l.site ?? '–'],
  ['State', (l) => (l.state === 'copying' ? `copying, ${formatNumber(l.compared_keys)}${l.total_keys > l.compared_keys ? ` of about ${formatNumber(l.total_keys)}` : ''} keys` : l.state)],
  ['Lag', (l) => (!l.site ? '–' : l.lag_seconds < 1 ? 'under 1 s' : formatDuration(l.lag_seconds))],
  ['Keys waiting', (l) => (connectedStates.includes(l.state) ? formatNumber(l.lag_keys) : '–')],
  ['This site', (l) => l.own_site],
  ['ID', (l) => l.id],
];

// mount returns a function that renders the links of a health document into a card.
export function mount(card) {
  card.hidden = true;
  return (links = []) => {
    card.hidden = links.length === 0;
    const rows = links.map((l) => [l.bucket ?? '–', ...columns.map(([, text]) => text(l))]);
    const errors = links.filter((l) => l.error).map((l) => `${l.bucket}${l.site ? `, site ${l.site}` : ''}: ${l.error}`);
    redraw(card, [rows, errors], () => [
      h('div', { class: 'card-head' }, h('h2', null, 'Links to other clusters')),
      h('div', { class: 'bucket-table' }, h('table', { class: 'stacks' },
        h('thead', null, h('tr', null, h('th', { scope: 'col' }, 'Bucket'), columns.map(([name]) => h('th', { scope: 'col' }, name)))),
        h('tbody', null, rows.map(([bucket, ...cells]) => h('tr', null,
          h('th', { scope: 'row' }, bucket), cells.map((text, i) => h('td', { 'data-label': columns[i][0] }, text))))))),
      errors.length > 0 && h('div', { class: 'card-body' }, errors.map((text) => h('p', { class: 'quiet' }, text))),
    ]);
  };
}
