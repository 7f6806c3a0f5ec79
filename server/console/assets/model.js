// What the views share: the answers of the node, put together and counted.
// Everything here is a pure function, and holds with parts of the answers missing.

import { byName } from './text.js';

const array = (x) => (Array.isArray(x) ? x : []);
const amount = (x) => (Number.isFinite(x) ? x : 0);

// levelOf is the class, and the icon, of a finding's severity.
export function levelOf(finding) {
  return { critical: 'bad', planned: 'info', note: 'info' }[finding?.severity] ?? 'warn';
}

// labelOf is a finding's name as it reads beside a node's: "disk full", "down".
export function labelOf(finding) {
  return finding.name.replace(/^Node/, '').replace(/\B[A-Z]/g, ' $&').toLowerCase();
}

// modelOf puts together the documents of these names, of which all but health
// may be null. Who is a member, and who is up, is for health alone to say.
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
    // kept is what the node that answers keeps for others.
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

// layoutOf is who owns what, by index in members; null where it is not known.
function layoutOf(ring, members) {
  if (!ring) return null;
  const index = new Map(members.map((m, i) => [m.id, i]));
  const mine = array(ring.members).map((m) => index.get(m.id) ?? -1);
  const lists = (all) => array(all).map((list) => array(list).map((i) => mine[i] ?? -1).filter((i) => i >= 0));
  return { owners: lists(ring.owners), pending: lists(ring.pending) };
}

// proofAge buckets say how fresh a proof is; the index is the step of the scale.
export const proofSteps = [
  { below: 60, label: 'under 1 min' },
  { below: 300, label: '1–5 min' },
  { below: 1800, label: '5–30 min' },
  { below: Infinity, label: 'older' },
];

// pairGroups are the pairs of owners of the same two nodes, with the cells of
// the map: those with trouble first, then by name.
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
