// The data model shared by the views, derived from the node's responses. All functions are pure and
// tolerate missing responses.

import { byName } from './text.js';

const array = (x) => (Array.isArray(x) ? x : []);
const amount = (x) => (Number.isFinite(x) ? x : 0);

// levelOf returns the CSS class and icon name for a finding's severity.
export function levelOf(finding) {
  return { critical: 'bad', planned: 'info', note: 'info' }[finding?.severity] ?? 'warn';
}

// labelOf returns a finding's short label for display next to a node name, such as "disk full".
export function labelOf(finding) {
  return finding.name.replace(/^Node/, '').replace(/\B[A-Z]/g, ' $&').toLowerCase();
}

// modelOf combines the API documents into a model. All except health may be null. Membership and
// liveness come only from health.
export function modelOf({ health, cluster, ring, convergence, hints }) {
  const current = array(cluster?.members).filter((m) => m.state !== 'removed');
  const members = array(health.nodes).map((n) => memberOf(n, current.find((m) => m.name === n.name) ?? {}, array(health.findings))).sort(byName);
  members.forEach((m, i) => { m.colour = i % 12; });
  const owned = members.reduce((sum, m) => sum + m.settled, 0);
  for (const m of members) m.share = owned > 0 ? m.settled / owned : 0;
  return {
    node: health.node,
    joined: Boolean(cluster?.cluster_id),
    clusterID: cluster?.cluster_id ?? '',
    partitions: amount(cluster?.partitions),
    replicas: amount(cluster?.replicas),
    removed: array(cluster?.members).length - current.length,
    members,
    hints: members.reduce((sum, m) => sum + m.hints, 0),
    layout: layoutOf(ring, members),
    convergence,
    // kept lists the hints that this node stores for other nodes.
    kept: hints ? array(hints.targets).filter((t) => t.hints > 0 || t.last_error) : null,
  };
}

function memberOf(node, m, findings) {
  const worst = findings.find((f) => f.severity !== 'note' && f.subject.split(',').includes(node.name));
  return {
    name: node.name,
    id: String(m.id ?? node.name),
    state: String(m.state ?? 'unknown'),
    up: node.up,
    trouble: worst ? [labelOf(worst), levelOf(worst)] : null,
    vitals: node.vitals ?? null,
    zone: String(m.zone ?? ''),
    weight: amount(m.weight),
    http: node.http,
    rpc: String(m.rpc ?? ''),
    gossip: String(m.gossip ?? ''),
    settled: amount(m.settled),
    pending: amount(m.pending),
    answered: m.answered === true,
    hints: amount(m.hints),
    hintBytes: amount(m.hint_bytes),
    draining: m.draining === true,
    transfer: m.transfer ?? null,
    readMS: amount(m.read_p95_ms),
    writeMS: amount(m.write_p95_ms),
  };
}

// layoutOf returns the owners of each partition as indexes into members, or null if unknown.
function layoutOf(ring, members) {
  if (!ring) return null;
  const index = new Map(members.map((m, i) => [m.id, i]));
  const mine = array(ring.members).map((m) => index.get(m.id) ?? -1);
  const lists = (all) => array(all).map((list) => array(list).map((i) => mine[i] ?? -1).filter((i) => i >= 0));
  return { owners: lists(ring.owners), pending: lists(ring.pending) };
}

// The age buckets of the convergence map. A bucket's index is its step on the colour scale.
export const proofSteps = [
  { below: 60, label: 'under 1 min' },
  { below: 300, label: '1–5 min' },
  { below: 1800, label: '5–30 min' },
  { below: Infinity, label: 'older' },
];

// pairGroups groups replica pairs by their two nodes, with one cell per partition. Groups with
// problems come first, and the rest are sorted by name.
export function pairGroups(pairs) {
  const groups = new Map();
  for (const pair of array(pairs)) {
    const name = `${pair.a}\u0000${pair.b}`;
    let group = groups.get(name);
    if (!group) {
      group = { a: String(pair.a), b: String(pair.b), cells: [], stale: 0, never: 0, oldest: 0, name };
      groups.set(name, group);
    }
    const age = pair.proven_seconds_ago;
    const never = !Number.isFinite(age);
    group.cells.push({ partition: pair.partition, age: never ? null : age, holds: pair.holds === true });
    if (pair.holds !== true) group.stale++;
    if (never) group.never++;
    else group.oldest = Math.max(group.oldest, age);
  }
  return [...groups.values()].sort((x, y) => Number(y.stale > 0) - Number(x.stale > 0) || byName({ name: x.name }, { name: y.name }));
}

// cellStep is the class of a cell: a step of the scale, 'stale' or 'never'.
export function cellStep(cell) {
  if (cell.age === null) return 'never';
  if (!cell.holds) return 'stale';
  return proofSteps.findIndex((s) => cell.age < s.below);
}
