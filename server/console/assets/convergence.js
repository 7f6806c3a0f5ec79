// The convergence map. Each pair of nodes has one cell per shared partition, coloured by the time
// since the two replicas were last verified as equal.

import { h, redraw, redrawEach } from './dom.js';
import * as links from './links.js';
import { classifyCell, groupPairs, ageSteps } from './model.js';
import { formatCount, formatDuration, formatNumber, formatPercent, formatRecentSpan } from './text.js';

const cellPitch = 9; // pixels, including the gap
const cellSize = 8;
const maxGroups = 60;

export function mount(root) {
  const summary = h('div', { class: 'card-body' });
  const legend = h('ul', { class: 'legend' });
  const rows = h('div', { class: 'pair-rows' });
  const readout = h('p', { class: 'readout' });
  const omittedNote = h('p', { class: 'note' });
  const deletes = h('div', { class: 'card-body' });
  const linkCard = h('div', { class: 'card links' });
  const showLinks = links.mount(linkCard);
  root.append(
    linkCard,
    h('div', { class: 'card' },
      h('div', { class: 'card-head' }, h('h2', null, 'Are the replicas in sync?')), summary),
    h('div', { class: 'card' },
      h('div', { class: 'card-head' }, h('h2', null, 'Last comparison'), legend), rows, readout, omittedNote),
    h('div', { class: 'card' }, h('div', { class: 'card-head' }, h('h2', null, 'Deleted keys')), deletes));
  const canvases = new Map();
  const repaint = () => canvases.forEach(({ canvas, group }) => paintGroup(canvas, group));
  new ResizeObserver(repaint).observe(rows);
  matchMedia('(prefers-color-scheme: dark)').addEventListener('change', repaint);

  function showCellAtPointer(event, group) {
    const box = event.currentTarget.getBoundingClientRect();
    const perLine = Math.max(1, Math.floor(box.width / cellPitch));
    const i = Math.floor((event.clientY - box.top) / cellPitch) * perLine + Math.min(perLine - 1, Math.floor((event.clientX - box.left) / cellPitch));
    const c = group.cells[i];
    readout.textContent = c ? `Partition ${formatNumber(c.partition)}, ${group.a} and ${group.b}: ${describeCell(c)}` : '';
  }

  let shownDoc = null;
  return (model, poll) => {
    showLinks(model.links);
    const doc = model.convergence;
    if (doc && doc === shownDoc) return; // avoid repainting thousands of cells
    shownDoc = doc;
    redraw(summary, [doc ? [doc.converged, doc.stale, doc.unproven, doc.pairs_total, doc.unreachable, doc.filling, doc.hints, doc.oldest_proof_seconds, doc.verified_seconds_ago] : poll.error?.message ?? null], () => renderSummary(doc, poll));
    redraw(deletes, [doc?.tombstones, doc?.purge_blockers], () => renderTombstones(doc));
    const groups = doc?.pairs ? groupPairs(doc.pairs) : null;
    // The heights of the summary and the map are unknown until they load, so delay the content
    // below.
    rows.parentNode.hidden = !doc;
    readout.hidden = deletes.parentNode.hidden = !groups;
    redraw(legend, [], () => renderLegend());
    if (!groups) {
      canvases.clear();
      redrawEach(rows, [0], () => 'none', () => [Boolean(doc), poll.error?.message], () => h('p', { class: 'empty' }, poll.error ? `The map could not be loaded: ${poll.error.message}.` : 'Querying all members …'));
      return;
    }
    const shown = groups.slice(0, maxGroups);
    redrawEach(rows, shown, (g) => g.name, (g) => [g.cells.length, g.stale, g.never], (g) => {
      const canvas = h('canvas', { role: 'img', onpointermove: (e) => showCellAtPointer(e, canvases.get(g.name).group), onpointerleave: () => { readout.textContent = ''; } });
      canvases.set(g.name, { canvas, group: g });
      return h('div', { class: 'pair' }, h('h3', { title: `${g.a} and ${g.b}` }, g.a, h('span', { class: 'quiet' }, ' and '), g.b), h('p', { class: 'pair-note' }), canvas);
    });
    for (const name of [...canvases.keys()]) if (!shown.some((g) => g.name === name)) canvases.delete(name);
    for (const g of shown) {
      const entry = canvases.get(g.name);
      entry.group = g;
      const note = `${formatCount(g.cells.length, 'partition', 'partitions')}, ${describeGroup(g)}`;
      entry.canvas.setAttribute('aria-label', `${g.a} and ${g.b}: ${note}`);
      entry.canvas.previousSibling.textContent = note;
      paintGroup(entry.canvas, g);
    }
    if (shown.length === 0) rows.replaceChildren(h('p', { class: 'empty' }, 'No partition has two owners, so there is nothing to compare.'));
    omittedNote.textContent = groups.length > shown.length ? `${formatCount(groups.length - shown.length, 'more pair of nodes is', 'more pairs of nodes are')} not drawn; pairs with problems are listed first.` : '';
  };
}

function describeGroup(g) {
  if (g.never > 0) return `${formatNumber(g.stale)} not verified, ${formatNumber(g.never)} never compared`;
  if (g.stale > 0) return `${formatNumber(g.stale)} not verified since the last change`;
  return `oldest comparison ${formatDuration(g.oldest)} ago`;
}

function describeCell(c) {
  if (c.age === null) return 'never compared.';
  const when = `found equal ${formatDuration(c.age)} ago`;
  return c.holds ? `${when}.` : `${when}, and one of the two was down or restarted since, or they differed.`;
}

function renderSummary(doc, poll) {
  if (!doc) return h('p', { class: 'empty' }, poll.error ? `Unknown: ${poll.error.message}.` : 'Querying all members …');
  const sentences = [];
  if (doc.stale > 0) sentences.push(`${formatNumber(doc.stale)} of ${formatCount(doc.pairs_total, 'pair', 'pairs')} of replicas ${doc.stale === 1 ? 'is' : 'are'} not verified as equal${doc.unproven > 0 ? `, and ${formatNumber(doc.unproven)} ${doc.unproven === 1 ? 'was' : 'were'} never compared` : ''}.`);
  if (doc.unreachable?.length > 0) sentences.push(`${doc.unreachable.join(', ')} did not respond, so ${doc.unreachable.length === 1 ? 'its' : 'their'} replicas cannot be verified.`);
  if (doc.hints > 0) sentences.push(`${formatCount(doc.hints, 'write is', 'writes are')} stored as hints.`);
  if (doc.filling > 0) sentences.push(`${formatCount(doc.filling, 'partition is', 'partitions are')} bootstrapping.`);
  if (doc.converged) sentences.push(doc.pairs_total > 0 ? `${doc.pairs_total === 1 ? 'The one pair of replicas was' : `All ${formatNumber(doc.pairs_total)} pairs of replicas were`} verified as equal within ${formatRecentSpan(doc.oldest_proof_seconds)}.` : 'Each partition has one replica.');
  const verifiedPercent = doc.pairs_total > 0 ? formatPercent(doc.pairs_total - doc.stale, doc.pairs_total) : '–';
  return [
    h('p', { class: 'lead' }, h('b', null, doc.converged ? 'Yes.' : 'Not all of them, as far as this node knows.'), ` ${sentences.join(' ')}`),
    doc.converged || doc.pairs_total === 0 ? null : h('p', { class: 'quiet' }, `${verifiedPercent} of the pairs are verified. The nodes continuously compare their replicas and repair any differences.`),
    h('p', { class: 'quiet' }, Number.isFinite(doc.verified_seconds_ago)
      ? `The data on disk was last verified ${formatDuration(doc.verified_seconds_ago)} ago (the oldest scrub among the members that responded).`
      : 'At least one member has never verified the data on its disk. Run starling scrub to verify it now.'),
  ];
}

function renderTombstones(doc) {
  if (!doc) return h('p', { class: 'empty' }, 'Not known yet.');
  const blockers = Array.isArray(doc.purge_blockers) ? doc.purge_blockers : [];
  return [
    h('p', null, doc.tombstones > 0
      ? `${formatCount(doc.tombstones, 'tombstone is', 'tombstones are')} kept, so that stale replicas cannot resurrect deleted keys. They are purged once every owner has them and no node holds an older value.`
      : 'There are no tombstones: nothing was deleted recently, or everything is purged.'),
    blockers.length > 0 ? [h('p', null, 'The purge is waiting for:'), h('ul', { class: 'plain' }, blockers.slice(0, 20).map((b) => h('li', null, h('b', null, b.node), ' ', b.reason)))] : null,
  ];
}

function renderLegend() {
  const item = (step, name) => h('li', null, h('span', { class: `key step-${step}`, 'aria-hidden': 'true' }), name);
  return [...ageSteps.map((s, i) => item(i, s.label)), item('stale', 'not since the last change'), item('never', 'never')];
}

// paintGroup draws a group's cells in rows that fill the available width, using the style sheet's
// colours.
function paintGroup(canvas, group) {
  const width = canvas.clientWidth;
  if (width === 0) return; // not shown
  const perLine = Math.max(1, Math.floor(width / cellPitch));
  const lines = Math.ceil(group.cells.length / perLine);
  const height = Math.min(lines * cellPitch, 8000);
  const scale = window.devicePixelRatio || 1;
  canvas.style.setProperty('height', `${height}px`);
  canvas.width = Math.round(width * scale);
  canvas.height = Math.round(height * scale);
  const style = getComputedStyle(canvas);
  const colours = new Map();
  const colour = (step) => {
    if (!colours.has(step)) colours.set(step, style.getPropertyValue(`--step-${step}`).trim());
    return colours.get(step);
  };
  const ctx = canvas.getContext('2d');
  ctx.setTransform(scale, 0, 0, scale, 0, 0);
  ctx.clearRect(0, 0, width, height);
  group.cells.forEach((c, i) => {
    const x = (i % perLine) * cellPitch;
    const y = Math.floor(i / perLine) * cellPitch;
    const step = classifyCell(c);
    ctx.fillStyle = colour(step);
    if (step === 'never') { // an outline is distinguishable without colour
      ctx.strokeStyle = colour(step);
      ctx.strokeRect(x + 0.5, y + 0.5, cellSize - 1, cellSize - 1);
    } else if (step === 'stale') {
      ctx.beginPath();
      ctx.moveTo(x, y + cellSize);
      ctx.lineTo(x + cellSize, y + cellSize);
      ctx.lineTo(x + cellSize, y);
      ctx.fill();
      ctx.globalAlpha = 0.3;
      ctx.fillRect(x, y, cellSize, cellSize);
      ctx.globalAlpha = 1;
    } else ctx.fillRect(x, y, cellSize, cellSize);
  });
}
