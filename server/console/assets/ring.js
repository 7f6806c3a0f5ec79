// Draws the ring with one band per owner rank and one segment per partition, coloured by owner.
// Partitions that are moving to a new owner are drawn outside the bands.

import { svg } from './dom.js';
import { formatCount, formatNumber } from './text.js';

const width = 520;
const height = 440;
const centre = { x: width / 2, y: height / 2 };
const outerRadius = 164;
const innerRadius = 104;
const gap = 2;
const pendingBand = { from: 168, to: 176 };
const labelRadius = 190;
const letterWidth = 11.5; // approximate width of a letter in a label

// Partitions are drawn either in hash order, or grouped by owners to show each node's share and
// neighbours.
export const orders = { owner: 'by owner', hash: 'by hash' };

// drawRing draws a model's layout. The elements of member i have the class of-i, which is used to
// highlight a node.
export function drawRing(model, order) {
  const sequence = orderPartitions(model.layout, order);
  const partitionAngle = (2 * Math.PI) / Math.max(1, sequence.length);
  const drawing = svg('svg', { class: 'ring', viewBox: `0 0 ${width} ${height}`, role: 'img', 'aria-label': describeRing(model) });
  drawing.append(drawHatchPattern());
  const ranks = Math.max(1, ...model.layout.owners.map((o) => o.length));
  const thickness = (outerRadius - innerRadius + gap) / ranks - gap;
  for (let rank = 0; rank < ranks; rank++) {
    const to = outerRadius - rank * (thickness + gap);
    const runs = mergeRuns(sequence, (p) => model.layout.owners[p][rank] ?? -1);
    drawing.append(...drawBand(model, runs, to - thickness, to, partitionAngle, ''));
  }
  const pendingRuns = mergeRuns(sequence, (p) => model.layout.pending[p]?.[0] ?? -1);
  drawing.append(...drawBand(model, pendingRuns, pendingBand.from, pendingBand.to, partitionAngle, 'settling'));
  drawing.append(drawCentreText(model));
  if (order === 'owner') drawing.append(...drawLabels(model, sequence, partitionAngle));
  return { drawing, partitionAt: (x, y) => partitionAt(sequence, partitionAngle, x, y) };
}

// orderPartitions returns the partitions in drawing order.
function orderPartitions(layout, order) {
  const all = layout.owners.map((_, p) => p);
  if (order === 'hash') return all;
  return all.sort((p, q) => {
    const a = layout.owners[p];
    const b = layout.owners[q];
    for (let i = 0; i < Math.max(a.length, b.length); i++) {
      const d = (a[i] ?? -1) - (b[i] ?? -1);
      if (d) return d;
    }
    return p - q;
  });
}

// mergeRuns merges adjacent partitions with the same owner into runs of [owner, start, end).
function mergeRuns(sequence, getOwner) {
  const runs = [];
  sequence.forEach((p, i) => {
    const owner = getOwner(p);
    const last = runs.at(-1);
    if (last && last[0] === owner) last[2] = i + 1;
    else runs.push([owner, i, i + 1]);
  });
  return runs;
}

// drawBand returns the segments of one band, as one path per owner.
function drawBand(model, runs, from, to, partitionAngle, kind) {
  const paths = new Map();
  for (const [owner, first, end] of runs) {
    if (owner < 0) continue;
    paths.set(owner, (paths.get(owner) ?? '') + sectorPath(first * partitionAngle, end * partitionAngle, from, to));
  }
  return [...paths].map(([owner, d]) => {
    const m = model.members[owner];
    const classes = ['piece', kind, `of-${owner}`, `c${m.colour}`, m.up ? '' : 'down'];
    return svg('path', { d, class: classes.filter(Boolean).join(' '), fill: m.up ? null : 'url(#hatch)' });
  });
}

const formatPoint = (angle, r) => `${(centre.x + r * Math.sin(angle)).toFixed(2)} ${(centre.y - r * Math.cos(angle)).toFixed(2)}`;

// sectorPath returns the path of an annular sector. A full circle is drawn as two halves, because
// SVG omits an arc that ends where it begins.
function sectorPath(from, to, r, R) {
  if (to - from > 2 * Math.PI - 1e-6) return sectorPath(from, from + Math.PI, r, R) + sectorPath(from + Math.PI, to - 1e-5, r, R);
  const large = to - from > Math.PI ? 1 : 0;
  return `M${formatPoint(from, R)}A${R} ${R} 0 ${large} 1 ${formatPoint(to, R)}L${formatPoint(to, r)}A${r} ${r} 0 ${large} 0 ${formatPoint(from, r)}Z`;
}

function drawHatchPattern() {
  return svg('defs', null,
    svg('pattern', { id: 'hatch', width: 6, height: 6, patternUnits: 'userSpaceOnUse', patternTransform: 'rotate(45)' },
      svg('rect', { class: 'hatch-ground', width: 6, height: 6 }),
      svg('rect', { class: 'hatch-line', width: 2, height: 6 })));
}

// drawCentreText returns the text in the centre of the ring.
function drawCentreText(model) {
  const up = model.members.filter((m) => m.up).length;
  return svg('g', { class: 'heart', 'text-anchor': 'middle' },
    svg('text', { class: 'heart-count', x: centre.x, y: centre.y + 4 }, `${formatNumber(up)} of ${formatNumber(model.members.length)}`),
    svg('text', { class: 'heart-what', x: centre.x, y: centre.y + 26 }, up === 1 && model.members.length === 1 ? 'node up' : 'nodes up'),
    svg('text', { class: 'heart-more', x: centre.x, y: centre.y + 50 }, `${formatNumber(model.partitions)} partitions × ${formatNumber(model.replicas)}`));
}

// drawLabels places each node's name next to the partitions for which it is the first owner.
function drawLabels(model, sequence, partitionAngle) {
  const span = model.members.map(() => null);
  sequence.forEach((p, i) => {
    const first = model.layout.owners[p][0];
    if (first === undefined) return;
    span[first] ??= [i, i];
    span[first][1] = i + 1;
  });
  return model.members.flatMap((m, i) => {
    if (!span[i] || (span[i][1] - span[i][0]) * partitionAngle < 0.08) return []; // no room
    const angle = ((span[i][0] + span[i][1]) / 2) * partitionAngle;
    const x = centre.x + labelRadius * Math.sin(angle);
    const y = centre.y - labelRadius * Math.cos(angle);
    const anchor = Math.abs(Math.sin(angle)) < 0.25 ? 'middle' : Math.sin(angle) > 0 ? 'start' : 'end';
    return [svg('text', { class: `label of-${i}${m.up ? '' : ' down'}`, x, y: y + 5 - (m.up ? 0 : 6 + 10 * Math.cos(angle)), 'text-anchor': anchor },
      svg('tspan', { class: 'label-name' }, truncateStart(m.name, anchor === 'middle' ? 10 : Math.floor(Math.min(x, width - x) / letterWidth))),
      m.up ? null : svg('tspan', { class: 'label-note', x, dy: 18 }, 'down'))];
  });
}

// truncateStart truncates a name at the front, because node names usually differ at the end.
const truncateStart = (name, maxLength) => (name.length <= maxLength ? name : `…${name.slice(1 - maxLength)}`);

function describeRing(model) {
  const describeMember = (m) => `${m.name}: ${m.up ? 'up' : 'down'}, owns ${formatCount(m.settled, 'partition', 'partitions')}${m.pending ? `, ${m.pending} bootstrapping` : ''}${m.hints ? `, holds ${m.hints} hints` : ''}`;
  return `Ring of ${formatCount(model.partitions, 'partition', 'partitions')}. ${model.members.map(describeMember).join('; ')}.`;
}

// partitionAt returns the partition at a point in drawing coordinates.
function partitionAt(sequence, partitionAngle, x, y) {
  const dx = x - centre.x;
  const dy = y - centre.y;
  const r = Math.hypot(dx, dy);
  if (r < innerRadius || r > pendingBand.to) return null;
  const angle = (Math.atan2(dx, -dy) + 2 * Math.PI) % (2 * Math.PI);
  return sequence[Math.min(sequence.length - 1, Math.floor(angle / partitionAngle))] ?? null;
}

// toDrawingPoint converts screen coordinates to drawing coordinates.
export function toDrawingPoint(drawing, event) {
  const box = drawing.getBoundingClientRect();
  const scale = Math.min(box.width / width, box.height / height);
  return [
    (event.clientX - box.left - (box.width - width * scale) / 2) / scale,
    (event.clientY - box.top - (box.height - height * scale) / 2) / scale,
  ];
}
