// The convergence map. Each pair of nodes has one cell per shared partition, coloured by the time
// since the two replicas were last verified as equal.

import { h, redraw, redrawEach } from './dom.js';
import { cellStep, pairGroups, proofSteps } from './model.js';
import { count, duration, number, percent, within } from './text.js';

const cell = 9; // pixels, with the gap
const square = 8;
const mostGroups = 60;

export function mount(root) {
  const summary = h('div', { class: 'card-body' });
  const legend = h('ul', { class: 'legend' });
  const rows = h('div', { class: 'pair-rows' });
  const readout = h('p', { class: 'readout' });
  const rest = h('p', { class: 'note' });
  const deletes = h('div', { class: 'card-body' });
  root.append(
    h('div', { class: 'card' },
      h('div', { class: 'card-head' }, h('h2', null, 'Are the replicas in sync?')), summary),
    h('div', { class: 'card' },
      h('div', { class: 'card-head' }, h('h2', null, 'Last comparison'), legend), rows, readout, rest),
    h('div', { class: 'card' }, h('div', { class: 'card-head' }, h('h2', null, 'Deleted keys')), deletes));
  const canvases = new Map();
  const repaint = () => canvases.forEach(({ canvas, group }) => paint(canvas, group));
  new ResizeObserver(repaint).observe(rows);
  matchMedia('(prefers-color-scheme: dark)').addEventListener('change', repaint);

  function read(event, group) {
    const box = event.currentTarget.getBoundingClientRect();
    const perLine = Math.max(1, Math.floor(box.width / cell));
    const i = Math.floor((event.clientY - box.top) / cell) * perLine + Math.min(perLine - 1, Math.floor((event.clientX - box.left) / cell));
    const c = group.cells[i];
    readout.textContent = c ? `Partition ${number(c.partition)}, ${group.a} and ${group.b}: ${inWords(c)}` : '';
  }

  let shownDoc = null;
  return (model, poll) => {
    const doc = model.convergence;
    if (doc && doc === shownDoc) return; // painting thousands of cells is not cheap
    shownDoc = doc;
    redraw(summary, [doc ? [doc.converged, doc.stale, doc.unproven, doc.pairs_total, doc.unreachable, doc.filling, doc.hints, doc.oldest_proof_seconds, doc.verified_seconds_ago] : poll.error?.message ?? null], () => summaryOf(doc, poll));
    redraw(deletes, [doc?.tombstones, doc?.purge_blockers], () => deletesOf(doc));
    const groups = doc?.pairs ? pairGroups(doc.pairs) : null;
    // The heights of the summary and the map are unknown until they load, so delay the content
    // below.
    rows.parentNode.hidden = !doc;
    readout.hidden = deletes.parentNode.hidden = !groups;
    redraw(legend, [], () => legendItems());
    if (!groups) {
      canvases.clear();
      redrawEach(rows, [0], () => 'none', () => [Boolean(doc), poll.error?.message], () => h('p', { class: 'empty' }, poll.error ? `The map could not be loaded: ${poll.error.message}.` : 'Querying all members …'));
      return;
    }
    const shown = groups.slice(0, mostGroups);
    redrawEach(rows, shown, (g) => g.name, (g) => [g.cells.length, g.stale, g.never], (g) => {
      const canvas = h('canvas', { role: 'img', onpointermove: (e) => read(e, canvases.get(g.name).group), onpointerleave: () => { readout.textContent = ''; } });
      canvases.set(g.name, { canvas, group: g });
      return h('div', { class: 'pair' }, h('h3', { title: `${g.a} and ${g.b}` }, g.a, h('span', { class: 'quiet' }, ' and '), g.b), h('p', { class: 'pair-note' }), canvas);
    });
    for (const name of [...canvases.keys()]) if (!shown.some((g) => g.name === name)) canvases.delete(name);
    for (const g of shown) {
      const entry = canvases.get(g.name);
      entry.group = g;
      const note = `${count(g.cells.length, 'partition', 'partitions')}, ${noteOf(g)}`;
      entry.canvas.setAttribute('aria-label', `${g.a} and ${g.b}: ${note}`);
      entry.canvas.previousSibling.textContent = note;
      paint(entry.canvas, g);
    }
    if (shown.length === 0) rows.replaceChildren(h('p', { class: 'empty' }, 'No partition has two owners, so there is nothing to compare.'));
    rest.textContent = groups.length > shown.length ? `${count(groups.length - shown.length, 'more pair of nodes is', 'more pairs of nodes are')} not drawn; those with trouble come first.` : '';
  };
}

function noteOf(g) {
  if (g.never > 0) return `${number(g.stale)} not verified, ${number(g.never)} never compared`;
  if (g.stale > 0) return `${number(g.stale)} not verified since the last change`;
  return `oldest comparison ${duration(g.oldest)} ago`;
}

function inWords(c) {
  if (c.age === null) return 'never compared.';
  const when = `found equal ${duration(c.age)} ago`;
  return c.holds ? `${when}.` : `${when}, and one of the two was down or restarted since, or they differed.`;
}

function summaryOf(doc, poll) {
  if (!doc) return h('p', { class: 'empty' }, poll.error ? `Unknown: ${poll.error.message}.` : 'Querying all members …');
  const facts = [];
  if (doc.stale > 0) facts.push(`${number(doc.stale)} of ${count(doc.pairs_total, 'pair', 'pairs')} of replicas ${doc.stale === 1 ? 'is' : 'are'} not verified as equal${doc.unproven > 0 ? `, and ${number(doc.unproven)} ${doc.unproven === 1 ? 'was' : 'were'} never compared` : ''}.`);
  if (doc.unreachable?.length > 0) facts.push(`${doc.unreachable.join(', ')} did not respond, so ${doc.unreachable.length === 1 ? 'its' : 'their'} replicas cannot be verified.`);
  if (doc.hints > 0) facts.push(`${count(doc.hints, 'write waits', 'writes wait')} as hints.`);
  if (doc.filling > 0) facts.push(`${count(doc.filling, 'partition is', 'partitions are')} bootstrapping.`);
  if (doc.converged) facts.push(doc.pairs_total > 0 ? `${doc.pairs_total === 1 ? 'The one pair of replicas was' : `All ${number(doc.pairs_total)} pairs of replicas were`} verified as equal within ${within(doc.oldest_proof_seconds)}.` : 'Each partition has one replica.');
  const proven = doc.pairs_total > 0 ? percent(doc.pairs_total - doc.stale, doc.pairs_total) : '–';
  return [
    h('p', { class: 'lead' }, h('b', null, doc.converged ? 'Yes.' : 'Not all of them, as far as this node knows.'), ` ${facts.join(' ')}`),
    doc.converged || doc.pairs_total === 0 ? null : h('p', { class: 'quiet' }, `${proven} of the pairs are verified. The nodes continuously compare their replicas and repair any differences.`),
    h('p', { class: 'quiet' }, Number.isFinite(doc.verified_seconds_ago)
      ? `The data on disk was last verified ${duration(doc.verified_seconds_ago)} ago (the oldest scrub among the members that responded).`
      : 'At least one member has never verified the data on its disk. Run starling scrub to verify it now.'),
  ];
}

function deletesOf(doc) {
  if (!doc) return h('p', { class: 'empty' }, 'Not known yet.');
  const blockers = Array.isArray(doc.purge_blockers) ? doc.purge_blockers : [];
  return [
    h('p', null, doc.tombstones > 0
      ? `${count(doc.tombstones, 'tombstone is', 'tombstones are')} kept, so that stale replicas cannot resurrect deleted keys. They are purged once every owner has them and no node holds an older value.`
      : 'There are no tombstones: nothing was deleted recently, or everything is purged.'),
    blockers.length > 0 ? [h('p', null, 'The purge is waiting for:'), h('ul', { class: 'plain' }, blockers.slice(0, 20).map((b) => h('li', null, h('b', null, b.node), ' ', b.reason)))] : null,
  ];
}

function legendItems() {
  const item = (step, name) => h('li', null, h('span', { class: `key step-${step}`, 'aria-hidden': 'true' }), name);
  return [...proofSteps.map((s, i) => item(i, s.label)), item('stale', 'not since the last change'), item('never', 'never')];
}

// paint draws a group's cells in rows that fill the available width, using the style sheet's
// colours.
function paint(canvas, group) {
  const width = canvas.clientWidth;
  if (width === 0) return; // not shown
  const perLine = Math.max(1, Math.floor(width / cell));
  const lines = Math.ceil(group.cells.length / perLine);
  const height = Math.min(lines * cell, 8000);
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
  const pen = canvas.getContext('2d');
  pen.setTransform(scale, 0, 0, scale, 0, 0);
  pen.clearRect(0, 0, width, height);
  group.cells.forEach((c, i) => {
    const x = (i % perLine) * cell;
    const y = Math.floor(i / perLine) * cell;
    const step = cellStep(c);
    pen.fillStyle = colour(step);
    if (step === 'never') { // an outline is distinguishable without colour
      pen.strokeStyle = colour(step);
      pen.strokeRect(x + 0.5, y + 0.5, square - 1, square - 1);
    } else if (step === 'stale') {
      pen.beginPath();
      pen.moveTo(x, y + square);
      pen.lineTo(x + square, y + square);
      pen.lineTo(x + square, y);
      pen.fill();
      pen.globalAlpha = 0.3;
      pen.fillRect(x, y, square, square);
      pen.globalAlpha = 1;
    } else pen.fillRect(x, y, square, square);
  });
}
