// The Overview: traffic charts, the ring, the node list, events, and four summary figures.

import { h, redraw, redrawEach } from './dom.js';
import { drawRing, toDrawingPoint, orders } from './ring.js';
import { formatCount, formatDuration, formatList, formatNumber, formatPercent } from './text.js';
import * as events from './events.js';
import * as traffic from './traffic.js';

// mount builds the view once. It returns a function that renders a model and the Pollers for
// health, history and events.
export function mount(root) {
  const view = { order: 'owner', selectedNode: '', ring: null, model: null };
  const figures = h('dl', { class: 'figures' });
  const stage = h('div', { class: 'ring-stage' });
  const readout = h('p', { class: 'readout', 'aria-live': 'off' });
  const nodes = h('ul', { class: 'node-list' });
  const switches = Object.entries(orders).map(([order, name]) => h('button', {
    type: 'button', 'data-order': order, onclick: () => { view.order = order; render(view.model); },
  }, name));
  const trafficCard = h('div', { class: 'card traffic' });
  const eventCard = h('div', { class: 'card events' });
  const showTraffic = traffic.mount(trafficCard);
  const showEvents = events.mount(eventCard);
  root.append(
    trafficCard,
    h('div', { class: 'ring-and-nodes' },
      h('div', { class: 'card ring-card' },
        h('div', { class: 'card-head' }, h('h2', null, 'Ring'), h('div', { class: 'switch', role: 'group', 'aria-label': 'Order of the partitions' }, switches)),
        stage, readout),
      h('div', { class: 'card' }, h('div', { class: 'card-head' }, h('h2', null, 'Nodes'), h('small', { class: 'quiet' }, 'share of all replicas')), nodes),
      eventCard),
    figures);
  stage.addEventListener('pointermove', (event) => showPartitionAtPointer(event));
  stage.addEventListener('pointerleave', () => updateReadout(null));

  function showPartitionAtPointer(event) {
    const drawing = stage.querySelector('svg');
    if (drawing && view.ring) updateReadout(view.ring.partitionAt(...toDrawingPoint(drawing, event)));
  }

  function updateReadout(partition) {
    readout.textContent = partition === null || !view.model?.layout ? describeRing(view.model) : describePartition(view.model, partition);
  }

  function toggleSelection(name) {
    view.selectedNode = view.selectedNode === name ? '' : name;
    highlightSelection(view.model);
  }

  function highlightSelection(model) {
    const i = model.members.findIndex((m) => m.name === view.selectedNode);
    const drawing = stage.querySelector('svg');
    if (drawing) {
      drawing.classList.toggle('chosen', i >= 0);
      for (const e of drawing.querySelectorAll('.out')) e.classList.remove('out');
      if (i >= 0) for (const e of drawing.querySelectorAll(`.of-${i}`)) e.classList.add('out');
    }
    for (const b of nodes.querySelectorAll('button')) b.setAttribute('aria-pressed', String(b.dataset.name === view.selectedNode));
  }

  function render(model) {
    if (!model) return;
    view.model = model;
    for (const b of switches) b.setAttribute('aria-pressed', String(b.dataset.order === view.order));
    redraw(figures, computeFigures(model), () => computeFigures(model).map(renderFigure));
    redraw(stage, [view.order, model.layout, model.members.map((m) => [m.name, m.up, m.pending, m.hints, m.settled])], () => {
      if (!model.layout) return h('p', { class: 'empty' }, model.joined ? 'The ring is not loaded yet.' : 'There is no ring before the node has joined a cluster.');
      view.ring = drawRing(model, view.order);
      return view.ring.drawing;
    });
    redrawEach(nodes, model.members, (m) => m.id, (m) => [m.name, m.up, m.problem, m.state, m.settled, m.share, m.pending, m.hints, m.answered, m.transfer, m.draining, m.colour], (m) => renderNodeItem(m, toggleSelection));
    if (!readout.textContent) updateReadout(null);
    highlightSelection(model);
  }
  return (model, polls) => {
    render(model);
    showEvents(polls.events);
    showTraffic(polls);
  };
}

function describeRing(model) {
  if (!model?.layout) return '';
  return 'Each band is one replica of every partition. Point at a partition to see its owners, or select a node.';
}

function describePartition(model, partition) {
  const names = (indices) => formatList((indices ?? []).map((i) => model.members[i].name + (model.members[i].up ? '' : ' (down)')), 8);
  const pending = model.layout.pending[partition] ?? [];
  return `Partition ${formatNumber(partition)}: ${names(model.layout.owners[partition]) || 'no owner'}${pending.length ? `; being copied to ${names(pending)}` : ''}.`;
}

function computeFigures(model) {
  const owners = model.layout?.owners ?? [];
  const degraded = owners.filter((all) => all.length === 0 || all.some((i) => !model.members[i].up)).length;
  const convergence = model.convergence;
  return [
    owners.length > 0
      ? ['Partitions with all owners up', formatPercent(owners.length - degraded, owners.length), degraded === 0 ? `all ${formatNumber(owners.length)}` : formatCount(degraded, 'has an owner down', 'have an owner down')]
      : ['Partitions with all owners up', '–', 'not known'],
    ['Hints waiting', formatNumber(model.hints), model.hints === 0 ? 'no undelivered writes' : `at ${formatCount(model.members.filter((m) => m.hints > 0).length, 'node', 'nodes')}`],
    ['Bootstrapping', formatNumber(model.members.reduce((sum, m) => sum + m.pending, 0)), describeTransfers(model)],
    convergence
      ? ['Replicas in sync', formatPercent(convergence.pairs_total - convergence.stale, convergence.pairs_total), describeConvergence(convergence)]
      : ['Replicas in sync', '–', 'not known yet'],
  ];
}

function describeTransfers(model) {
  const bootstrapping = model.members.filter((m) => m.pending > 0);
  return bootstrapping.length === 0 ? 'no transfers' : `partitions moving to ${formatList(bootstrapping.map((m) => m.name), 3)}`;
}

function describeConvergence(c) {
  if (c.pairs_total === 0) return 'each partition has one replica';
  if (c.stale === 0 && Number.isFinite(c.oldest_proof_seconds)) return `oldest comparison ${formatDuration(c.oldest_proof_seconds)} ago`;
  return `${formatCount(c.stale, 'pair', 'pairs')} to compare`;
}

function renderFigure([name, value, note]) {
  return h('div', { class: 'figure' }, h('dt', null, name), h('dd', null, h('b', null, value), h('span', null, note)));
}

// describeStatus returns a short label for a node's state, and its severity.
export function describeStatus(m) {
  if (m.problem) return m.problem;
  if (!m.up) return ['unreachable', 'warn'];
  if (m.draining) return ['stopping', 'info'];
  if (m.state === 'joining') return ['joining', 'info'];
  if (m.state === 'leaving') return ['leaving', 'info'];
  if (m.pending > 0) return ['bootstrapping', 'info'];
  return ['up', 'ok'];
}

function renderNodeItem(m, toggleSelection) {
  const [label, level] = describeStatus(m);
  const notes = [];
  if (m.pending > 0) notes.push(`${formatCount(m.pending, 'partition', 'partitions')} bootstrapping${formatProgress(m)}`);
  if (m.hints > 0) notes.push(`holds ${formatCount(m.hints, 'hint', 'hints')}`);
  if (m.up && !m.answered) notes.push('hints not known');
  return h('li', null,
    h('button', { type: 'button', 'data-name': m.name, 'aria-pressed': 'false', onclick: () => toggleSelection(m.name) },
      h('span', { class: `dot c${m.colour}${m.up ? '' : ' hollow'}`, 'aria-hidden': 'true' }),
      h('span', { class: 'name' }, m.name),
      h('span', { class: `tag ${level}` }, label),
      h('span', { class: 'share' }, formatPercent(m.share, 1)),
      h('span', { class: `meter c${m.colour}${m.up ? '' : ' hollow'}`, 'aria-hidden': 'true', vars: { '--part': String(m.share) } }),
      notes.length ? h('span', { class: 'notes' }, notes.join(' · ')) : null));
}

function formatProgress(m) {
  const t = m.transfer;
  return t && t.bytes_total > 0 ? ` (${formatPercent(Math.min(t.bytes_done, t.bytes_total), t.bytes_total)})` : '';
}
