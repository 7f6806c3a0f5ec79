// The console's entry point: it schedules the polling and routes between views.
//
// /v1/health, /v1/cluster and /v1/hints are polled every 2 s. /v1/history and /v1/events are polled
// every 10 s while the overview is shown. /v1/ring is fetched only when the map has changed or the
// last fetch failed. /v1/convergence is expensive because the node queries every member, so it is
// polled every 10 s (sooner after a change), and includes the pairs only while they are visible.
// Nothing is polled while the page is hidden.

import { json } from './api.js';
import { h, redraw } from './dom.js';
import { modelOf } from './model.js';
import { Poller } from './poll.js';
import { duration } from './text.js';
import * as findings from './findings.js';
import * as overview from './overview.js';
import * as nodes from './nodes.js';
import * as convergence from './convergence.js';
import * as keys from './keys.js';
import * as session from './session.js';
import * as trace from './trace.js';

const element = (id) => document.getElementById(id);
const staleSeconds = 8; // older data is marked as out of date
const hurryMS = 4000;

// operator is null if no user is signed in, and false for a user who may only access keys.
const app = { operator: null, view: 'overview', ring: null, hints: null, drawing: null, wokeAt: Date.now() };
const show = {
  overview: overview.mount(element('overview')),
  nodes: nodes.mount(element('nodes')),
  convergence: convergence.mount(element('convergence')),
};
const keyView = keys.mount(element('keys'));
trace.mount(element('trace'));

const showFindings = findings.mount(element('verdict'));

const health = new Poller(askHealth, 2000, draw);
const history = new Poller((signal) => json('v1/history', { signal }), 10_000, draw);
const events = new Poller((signal) => json('v1/events', { signal }), 10_000, draw);
const cluster = new Poller(askCluster, 2000, draw);
const proofs = new Poller((signal) => json(`v1/convergence?pairs=${app.view === 'convergence'}`, { signal }), 10_000, draw);

// askHealth fetches the health, and refreshes the events when a finding begins or ends.
async function askHealth(signal) {
  const doc = await json('v1/health', { signal });
  const names = (d) => JSON.stringify(d.findings?.map((f) => [f.name, f.subject]));
  if (health.data && names(health.data) !== names(doc)) events.now();
  return doc;
}

async function askCluster(signal) {
  const doc = await json('v1/cluster', { signal });
  hurry(doc);
  await Promise.all([askRing(doc, signal), askHints(signal)]);
  return doc;
}

// hurry polls the convergence early after a change that affects it.
function hurry(doc) {
  const state = JSON.stringify([doc.map_hash, doc.members?.map((m) => [m.alive, m.hints > 0])]);
  if (app.state && app.state !== state && !proofs.asking && Date.now() - proofs.at > hurryMS) proofs.now();
  app.state = state;
}

// askRing fetches the ring for the current cluster map. The page still renders without it.
async function askRing(doc, signal) {
  if (!doc.cluster_id) app.ring = null;
  if (!doc.cluster_id || app.ring?.map_hash === doc.map_hash) return;
  try {
    app.ring = await json('v1/ring', { signal });
  } catch (error) {
    if (signal.aborted) throw error;
  }
}

// askHints fetches this node's hints by target. The other members' counts come from /v1/cluster.
async function askHints(signal) {
  try {
    app.hints = await json('v1/hints', { signal });
  } catch (error) {
    if (signal.aborted) throw error;
  }
}

// draw schedules a render. Changes that arrive together are rendered once.
function draw() {
  app.drawing ??= setTimeout(() => {
    app.drawing = null;
    drawNow();
  });
}

function drawNow() {
  if (!app.operator) return;
  drawLive();
  // Show a view only once the height of everything above it is known, to avoid layout shifts.
  const loading = [health, cluster].some((p) => !p.data && !p.error);
  element('main').classList.toggle('loading', loading);
  if (loading || !health.data) return;
  const model = modelOf({ health: health.data, cluster: cluster.data, ring: app.ring, convergence: proofs.data, hints: app.hints });
  redraw(element('node'), [model.node, model.clusterID], () => [
    h('b', null, model.node), model.clusterID ? h('span', { class: 'quiet', title: `Cluster ${model.clusterID}` }, ` cluster ${model.clusterID.slice(0, 8)}`) : null]);
  const open = health.data.findings?.find((f) => f.name === 'Insecure');
  Object.assign(element('insecure'), { hidden: !open, title: open?.summary ?? '' });
  if (app.view === 'convergence') show.convergence(model, proofs);
  else show[app.view]?.(model, { health, history, events });
}

// drawLive renders the findings and the age of the data. It also runs every second.
function drawLive() {
  const poll = cluster.error && !health.error ? cluster : health;
  const age = poll.at ? Math.max(0, (Date.now() - poll.at) / 1000) : null;
  const failed = poll.failures > 0;
  const late = age > staleSeconds && (Date.now() - app.wokeAt) / 1000 > staleSeconds;
  if (health.data) showFindings(health.data, { brief: app.view !== 'overview', stale: poll === health && (failed || late) });
  const level = failed || late ? 'bad' : age === null ? '' : 'ok';
  const words = age === null ? (failed ? 'not reachable' : 'asking …') : `updated ${age < 1.5 ? 'now' : `${Math.round(age)} s ago`}`;
  redraw(element('live'), [level, words, failed], () => [
    h('span', { class: `pulse ${level}`, 'aria-hidden': 'true' }), h('span', null, failed && age !== null ? `not reachable, ${words}` : words)]);
  const stale = element('stale');
  stale.hidden = !(failed || late);
  if (stale.hidden) return;
  const why = poll.error ? ` (${poll.error.message.replace(/\.$/, '')})` : '';
  const next = poll.nextAt > Date.now() ? `Trying again in ${Math.ceil((poll.nextAt - Date.now()) / 1000)} s.` : 'Trying again …';
  const since = age === null ? 'No data has been received yet.' : `The data shown is ${duration(age)} old.`;
  redraw(stale, [why, since], () => [
    h('p', null, h('b', null, `${health.data?.node ?? 'The node'} is not responding${why}.`), ` ${since} `, h('span', { class: 'next' })),
    h('button', { type: 'button', onclick: () => [health, cluster, history, events].forEach((p) => p.now()) }, 'Try now')]);
  stale.querySelector('.next').textContent = next;
}

// route shows the view selected by the URL.
function route() {
  if (app.operator === null) return;
  const [, view = '', bucket = '', ...rest] = location.hash.split('/');
  const before = app.view;
  app.view = view === 'keys' || view === 'trace' || show[view] ? view : 'overview';
  if (!app.operator) app.view = 'keys';
  for (const name of ['overview', 'nodes', 'convergence', 'keys', 'trace']) element(name).hidden = name !== app.view;
  for (const link of document.querySelectorAll('nav a')) {
    if (link.dataset.view === app.view) link.setAttribute('aria-current', 'page');
    else link.removeAttribute('aria-current');
  }
  if (app.view === 'keys') {
    keyView.buckets();
    keyView.open(bucket, rest.join('/'));
  }
  if (app.view === 'convergence' && before !== 'convergence') proofs.now();
  runPollers();
  drawNow();
}

// runPollers runs only the pollers that the visible view needs.
function runPollers() {
  const idle = document.hidden || !app.operator;
  for (const poller of [health, cluster, proofs]) idle ? poller.stop() : poller.start();
  for (const poller of [history, events]) idle || app.view !== 'overview' ? poller.stop() : poller.start();
}

let ticking = null;
function wake() {
  const hidden = document.hidden || !app.operator;
  runPollers();
  clearInterval(ticking);
  ticking = hidden ? null : setInterval(drawLive, 1000);
  app.wokeAt = Date.now();
  if (!hidden) drawNow();
}

addEventListener('hashchange', route);
document.addEventListener('visibilitychange', wake);
app.operator = await session.begin(() => {
  app.operator = null;
  wake();
});
if (app.operator === false) {
  document.body.classList.add('keys-only');
  element('main').classList.remove('loading');
}
document.body.classList.remove('unknown');
route();
wake();
