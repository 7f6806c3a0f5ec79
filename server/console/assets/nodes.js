// The Nodes view, with one row per node.

import { h, redraw, redrawEach } from './dom.js';
import { statusOf } from './overview.js';
import { bytes, count, duration, milliseconds, number, percent } from './text.js';

// Each column has a title, a CSS class, and a function that renders a member's cell.
const machines = [
  ['Health', null, (m) => h('span', { class: `tag ${statusOf(m)[1]}` }, statusOf(m)[0])],
  ['Stored', 'num', (m) => bytes(m.vitals?.disk_used_bytes)],
  ['Disk', 'all', (m) => disk(m.vitals)],
  ['Verified', 'num', (m) => verified(m.vitals)],
  ['Clock', null, (m) => offset(m.vitals?.clock_offset_seconds)],
  ['Uptime', 'num', (m) => duration(m.vitals?.uptime_seconds)],
  ['Version', 'version', (m) => m.vitals?.version ?? '–'],
  ['Console', null, (m) => h('a', { href: `${location.protocol}//${m.http}/` }, m.http)],
];
const shares = [
  ['State', null, (m) => m.state],
  ['Zone', null, (m) => m.zone || '–'],
  ['Weight', 'num', (m) => number(m.weight)],
  ['Owned', 'num', (m) => [percent(m.share, 1), aside(number(m.settled))]],
  ['Pending', 'num', (m) => number(m.pending)],
  ['Hints held', 'num', (m) => [m.answered ? number(m.hints) : '–', m.hintBytes > 0 && aside(bytes(m.hintBytes))]],
  ['p95 read / write', 'num', (m) => `${milliseconds(m.readMS)} / ${milliseconds(m.writeMS)}`],
  ['Addresses', 'addresses', (m) => [address('RPC', m.rpc), address('gossip', m.gossip)]],
];

export function mount(root) {
  const showMachines = table(root, 'Nodes', machines);
  const showShares = table(root, 'Their place in the ring', shares);
  const kept = h('div', { id: 'kept', class: 'card' });
  root.append(kept);
  return (model) => {
    showMachines(model, model.members.length ? 'Clocks are compared with the median of all members. A node rejects new values when its free space is below the floor.' : 'No member is known.');
    const removed = model.removed ? ` ${count(model.removed, 'member has', 'members have')} left the cluster and ${model.removed === 1 ? 'is' : 'are'} not shown.` : '';
    showShares(model, `Latencies are measured from ${model.node}.${removed}`);
    redraw(kept, [model.node, model.kept], () => hintsOf(model));
  };
}

// table adds a card with one row per member. It returns a function that fills in the rows and the
// note below them.
function table(root, title, columns) {
  const rows = h('tbody');
  const foot = h('p', { class: 'note' });
  root.append(h('div', { class: 'card' },
    h('div', { class: 'card-head' }, h('h2', null, title)),
    h('table', { class: 'stacks', 'aria-label': title },
      h('thead', null, h('tr', null, [['Node'], ...columns].map(([name, kind]) => h('th', { scope: 'col', class: kind }, name)))),
      rows),
    foot));
  return (model, note) => {
    const row = (m) => h('tr', null,
      h('th', { scope: 'row' }, h('span', { class: `dot c${m.colour}${m.up ? '' : ' hollow'}`, 'aria-hidden': 'true' }), m.name, m.name === model.node && aside('this node')),
      columns.map(([name, kind, content]) => h('td', { 'data-label': name, class: kind }, content(m))));
    // The raw numbers change with every response, but their rounded forms rarely do.
    redrawEach(rows, model.members, (m) => m.id, (m) => [m.colour, m.up, m.trouble, row(m).textContent], row);
    redraw(foot, note, () => note);
  };
}

function disk(vitals) {
  if (!(vitals?.disk_total_bytes > 0)) return '–';
  const { disk_free_bytes: free, disk_total_bytes: total, disk_floor_bytes: floor } = vitals;
  return [`${bytes(free)} of ${bytes(total)} free`, aside(`(floor ${bytes(floor)})`),
    h('span', { class: 'meter disk', 'aria-hidden': 'true', vars: { '--part': String(1 - free / total) } })];
}

// verified shows when the node's last complete scrub began.
function verified(vitals) {
  if (!vitals) return '–';
  return Number.isFinite(vitals.verified_seconds_ago) ? `${duration(vitals.verified_seconds_ago)} ago` : 'never';
}

function offset(seconds) {
  if (!Number.isFinite(seconds)) return '–';
  const size = Math.abs(seconds);
  if (size < 0.1) return 'within 0.1 s';
  return `${size < 10 ? `${size.toFixed(1)} s` : duration(size)} ${seconds > 0 ? 'ahead' : 'behind'}`;
}

const aside = (text) => [' ', h('span', { class: 'quiet aside' }, text)];
const address = (kind, where) => where ? h('span', null, h('span', { class: 'quiet' }, `${kind} `), h('code', null, where)) : null;

// hintsOf shows this node's hints by target. The other nodes' counts are in the node table.
function hintsOf(model) {
  const head = h('div', { class: 'card-head' }, h('h2', null, model.node ? `Hints that ${model.node} keeps` : 'Hints'));
  if (!model.kept) return [head, h('p', { class: 'empty' }, 'Not known.')];
  if (model.kept.length === 0) return [head, h('p', { class: 'empty' }, 'This node stores no hints. Run starling hints ls to list the hints on all nodes.')];
  const cell = (column, ...content) => h('td', { 'data-label': column, class: column === 'Hints' || column === 'Delivered' ? 'num' : null }, content);
  return [head, h('table', { class: 'stacks' },
    h('caption', { class: 'hidden' }, 'Hints stored on this node'),
    h('thead', null, h('tr', null, ['For', 'Hints', 'Delivered', 'Delivery', 'Last error'].map((c) => h('th', { scope: 'col', class: c === 'Hints' || c === 'Delivered' ? 'num' : null }, c)))),
    h('tbody', null, model.kept.map((t) => h('tr', null,
      h('th', { scope: 'row' }, t.target),
      cell('Hints', number(t.hints), h('span', { class: 'quiet' }, ` ${bytes(t.bytes)}`)),
      cell('Delivered', number(t.delivered)),
      cell('Delivery', delivery[t.state] ?? t.state),
      cell('Last error', t.last_error || '–'))))),
  h('p', { class: 'note' }, 'Run starling hints ls to list the hints on all nodes.')];
}

const delivery = { waiting: 'waiting for the node', draining: 'delivering', idle: 'idle' };
