// The data model shared by the views, derived from the node's responses. All functions are pure and
// tolerate missing responses.

import { compareByName } from './text.js';

const toArray = (x) => (Array.isArray(x) ? x : []);
const toNumber = (x) => (Number.isFinite(x) ? x : 0);

// findingLevel returns the CSS class and icon name for a finding's severity.
export function findingLevel(finding) {
  return { critical: 'bad', planned: 'info', note: 'info' }[finding?.severity] ?? 'warn';
}

// findingLabel returns a finding's short label for display next to a node name, such as "disk
// full".
export function findingLabel(finding) {
  return finding.name.replace(/^Node/, '').replace(/\B[A-Z]/g, ' $&').toLowerCase();
}

// buildModel combines the API documents into a model. All except health may be null. Membership and
// liveness come only from health.
export function buildModel({ health, cluster, ring, convergence, hints }) {
  const current = toArray(cluster?.members).filter((m) => m.state !== 'removed');
  const members = toArray(health.nodes).map((n) => buildMember(n, current.find((m) => m.name === n.name) ?? {}, toArray(health.findings))).sort(compareByName);
  members.forEach((m, i) => { m.colour = i % 12; });
  const owned = members.reduce((sum, m) => sum + m.settled, 0);
  for (const m of members) m.share = owned > 0 ? m.settled / owned : 0;
  return {
    node: health.node,
    links: toArray(health.links),
    joined: Boolean(cluster?.cluster_id),
    clusterID: cluster?.cluster_id ?? '',
    partitions: toNumber(cluster?.partitions),
    replicas: toNumber(cluster?.replicas),
    removed: toArray(cluster?.members).length - current.length,
    members,
    hints: members.reduce((sum, m) => sum + m.hints, 0),
    layout: buildLayout(ring, members),
    convergence,
    // localHints lists the hints that this node stores for other nodes.
    localHints: hints ? toArray(hints.targets).filter((t) => t.hints > 0 || t.last_error) : null,
  };
}

function buildMember(node, m, findings) {
  const mostSevere = findings.find((f) => f.severity !== 'note' && (f.nodes ?? f.subject.split(',')).includes(node.name));
  return {
    name: node.name,
    id: String(m.id ?? node.name),
    state: String(m.state ?? 'unknown'),
    up: node.up,
    problem: mostSevere ? [findingLabel(mostSevere), findingLevel(mostSevere)] : null,
    vitals: node.vitals ?? null,
    zone: String(m.zone ?? ''),
    weight: toNumber(m.weight),
    http: node.http,
    rpc: String(m.rpc ?? ''),
    gossip: String(m.gossip ?? ''),
    settled: toNumber(m.settled),
    pending: toNumber(m.pending),
    answered: m.answered === true,
    hints: toNumber(m.hints),
    hintBytes: toNumber(m.hint_bytes),
    draining: m.draining === true,
    transfer: m.transfer ?? null,
    readMS: toNumber(m.read_p95_ms),
    writeMS: toNumber(m.write_p95_ms),
  };
}

// buildLayout returns the owners of each partition as indexes into members, or null if unknown.
function buildLayout(ring, members) {
  if (!ring) return null;
  const index = new Map(members.map((m, i) => [m.id, i]));
  const memberIndexes = toArray(ring.members).map((m) => index.get(m.id) ?? -1);
  const toMemberIndexes = (all) => toArray(all).map((list) => toArray(list).map((i) => memberIndexes[i] ?? -1).filter((i) => i >= 0));
  return { owners: toMemberIndexes(ring.owners), pending: toMemberIndexes(ring.pending) };
}

// The age buckets of the convergence map. A bucket's index is its step on the colour scale.
export const ageSteps = [
  { below: 60, label: 'under 1 min' },
  { below: 300, label: '1–5 min' },
  { below: 1800, label: '5–30 min' },
  { below: Infinity, label: 'older' },
];

// groupPairs groups replica pairs by their two nodes, with one cell per partition. Groups with
// problems come first, and the rest are sorted by name.
export function groupPairs(pairs) {
  const groups = new Map();
  for (const pair of toArray(pairs)) {
    const name = `${pair.a}\u0000${pair.b}`;
    let group = groups.get(name);
    if (!group) {
      group = { a: String(pair.a), b: String(pair.b), cells: [], stale: 0, never: 0, oldest: 0, name };
      groups.set(name, group);
    }
    const age = pair.proven_seconds_ago;
    const neverCompared = !Number.isFinite(age);
    group.cells.push({ partition: pair.partition, age: neverCompared ? null : age, holds: pair.holds === true });
    if (pair.holds !== true) group.stale++;
    if (neverCompared) group.never++;
    else group.oldest = Math.max(group.oldest, age);
  }
  return [...groups.values()].sort((x, y) => Number(y.stale > 0) - Number(x.stale > 0) || compareByName({ name: x.name }, { name: y.name }));
}

// classifyCell returns the class of a cell: a step of the scale, 'stale' or 'never'.
export function classifyCell(cell) {
  if (cell.age === null) return 'never';
  if (!cell.holds) return 'stale';
  return ageSteps.findIndex((s) => cell.age < s.below);
}
