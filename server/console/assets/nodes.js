// The Nodes view, with one row per node.

import { h, redraw, redrawEach } from './dom.js';
import { describeStatus } from './overview.js';
import { formatBytes, formatCount, formatDuration, formatMilliseconds, formatNumber, formatPercent } from './text.js';

// Each column has a title, a CSS class, and a function that renders a member's cell.
const machineColumns = [
  ['Health', null, (m) => h('span', { class: `tag ${describeStatus(m)[1]}` }, describeStatus(m)[0])],
  ['Stored', 'num', (m) => formatBytes(m.vitals?.disk_used_bytes)],
  ['Disk', 'all', (m) => renderDiskUsage(m.vitals)],
  ['Verified', 'num', (m) => formatLastScrub(m.vitals)],
  ['Clock', null, (m) => formatClockOffset(m.vitals?.clock_offset_seconds)],
  ['Uptime', 'num', (m) => formatDuration(m.vitals?.uptime_seconds)],
  ['Version', 'version', (m) => m.vitals?.version ?? '–'],
  ['Console', null, (m) => h('a', { href: `${location.protocol}//${m.http}/` }, m.http)],
];
const ringColumns = [
  ['State', null, (m) => m.state],
  ['Zone', null, (m) => m.zone || '–'],
  ['Weight', 'num', (m) => formatNumber(m.weight)],
  ['Owned', 'num', (m) => [formatPercent(m.share, 1), renderAside(formatNumber(m.settled))]],
  ['Pending', 'num', (m) => formatNumber(m.pending)],
  ['Hints held', 'num', (m) => [m.answered ? formatNumber(m.hints) : '–', m.hintBytes > 0 && renderAside(formatBytes(m.hintBytes))]],
  ['p95 read / write', 'num', (m) => `${formatMilliseconds(m.readMS)} / ${formatMilliseconds(m.writeMS)}`],
  ['Addresses', 'addresses', (m) => [renderAddress('RPC', m.rpc), renderAddress('gossip', m.gossip)]],
];

export function mount(root) {
  const renderMachineTable = mountTable(root, 'Nodes', machineColumns);
  const renderRingTable = mountTable(root, 'Ring membership', ringColumns);
  const hintsCard = h('div', { id: 'kept', class: 'card' });
  root.append(hintsCard);
  return (model) => {
    renderMachineTable(model, model.members.length ? 'Clocks are compared with the median of all members. A node rejects new values when its free space is below the floor.' : 'No member is known.');
    const removed = model.removed ? ` ${formatCount(model.removed, 'member has', 'members have')} left the cluster and ${model.removed === 1 ? 'is' : 'are'} not shown.` : '';
    renderRingTable(model, `Latencies are measured from ${model.node}.${removed}`);
    redraw(hintsCard, [model.node, model.localHints], () => renderHints(model));
  };
}

// mountTable adds a card with one row per member. It returns a function that fills in the rows and
// the note below them.
function mountTable(root, title, columns) {
  const rows = h('tbody');
  const foot = h('p', { class: 'note' });
  root.append(h('div', { class: 'card' },
    h('div', { class: 'card-head' }, h('h2', null, title)),
    h('table', { class: 'stacks', 'aria-label': title },
      h('thead', null, h('tr', null, [['Node'], ...columns].map(([name, kind]) => h('th', { scope: 'col', class: kind }, name)))),
      rows),
    foot));
  return (model, note) => {
    const renderRow = (m) => h('tr', null,
      h('th', { scope: 'row' }, h('span', { class: `dot c${m.colour}${m.up ? '' : ' hollow'}`, 'aria-hidden': 'true' }), m.name, m.name === model.node && renderAside('this node')),
      columns.map(([name, kind, content]) => h('td', { 'data-label': name, class: kind }, content(m))));
    // The raw numbers change with every response, but their rounded forms rarely do.
    redrawEach(rows, model.members, (m) => m.id, (m) => [m.colour, m.up, m.problem, renderRow(m).textContent], renderRow);
    redraw(foot, note, () => note);
  };
}

function renderDiskUsage(vitals) {
  if (!(vitals?.disk_total_bytes > 0)) return '–';
  const { disk_free_bytes: free, disk_total_bytes: total, disk_floor_bytes: floor } = vitals;
  return [`${formatBytes(free)} of ${formatBytes(total)} free`, renderAside(`(floor ${formatBytes(floor)})`),
    h('span', { class: 'meter disk', 'aria-hidden': 'true', vars: { '--part': String(1 - free / total) } })];
}

// formatLastScrub shows when the node's last complete scrub began.
function formatLastScrub(vitals) {
  if (!vitals) return '–';
  return Number.isFinite(vitals.verified_seconds_ago) ? `${formatDuration(vitals.verified_seconds_ago)} ago` : 'never';
}

function formatClockOffset(seconds) {
  if (!Number.isFinite(seconds)) return '–';
  const size = Math.abs(seconds);
  if (size < 0.1) return 'within 0.1 s';
  return `${size < 10 ? `${size.toFixed(1)} s` : formatDuration(size)} ${seconds > 0 ? 'ahead' : 'behind'}`;
}

const renderAside = (text) => [' ', h('span', { class: 'quiet aside' }, text)];
const renderAddress = (kind, hostPort) => hostPort ? h('span', null, h('span', { class: 'quiet' }, `${kind} `), h('code', null, hostPort)) : null;

// renderHints shows this node's hints by target. The other nodes' counts are in the node table.
function renderHints(model) {
  const head = h('div', { class: 'card-head' }, h('h2', null, model.node ? `Hints stored on ${model.node}` : 'Hints'));
  if (!model.localHints) return [head, h('p', { class: 'empty' }, 'Not known.')];
  if (model.localHints.length === 0) return [head, h('p', { class: 'empty' }, 'This node stores no hints. Run starling hints ls to list the hints on all nodes.')];
  const cell = (column, ...content) => h('td', { 'data-label': column, class: column === 'Hints' || column === 'Delivered' ? 'num' : null }, content);
  return [head, h('table', { class: 'stacks' },
    h('caption', { class: 'hidden' }, 'Hints stored on this node'),
    h('thead', null, h('tr', null, ['For', 'Hints', 'Delivered', 'Delivery', 'Last error'].map((c) => h('th', { scope: 'col', class: c === 'Hints' || c === 'Delivered' ? 'num' : null }, c)))),
    h('tbody', null, model.localHints.map((t) => h('tr', null,
      h('th', { scope: 'row' }, t.target),
      cell('Hints', formatNumber(t.hints), h('span', { class: 'quiet' }, ` ${formatBytes(t.bytes)}`)),
      cell('Delivered', formatNumber(t.delivered)),
      cell('Delivery', deliveryLabels[t.state] ?? t.state),
      cell('Last error', t.last_error || '–'))))),
  h('p', { class: 'note' }, 'Run starling hints ls to list the hints on all nodes.')];
}

const deliveryLabels = { waiting: 'waiting for the node', draining: 'delivering', idle: 'idle' };
