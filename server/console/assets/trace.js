// The Trace view: a waterfall of one request's spans, grouped by node. It sends no requests until a
// button is pressed.

import { call, parse, problemOf } from './api.js';
import { h, redraw } from './dom.js';

const pollMS = 300;
const testBucket = 'starling-trace';
const ops = ['get', 'head', 'put', 'delete', 'add', 'batch', 'list'];

const randomName = () => crypto.getRandomValues(new Uint32Array(1))[0].toString(36);
const ms = (n) => n >= 1000 ? `${(n / 1000).toFixed(2)} s` : `${n.toFixed(n < 10 ? 2 : 0)} ms`;
const endOf = (span) => span.start_ms + span.duration_ms;

// mount builds the view in root.
export function mount(root) {
  const op = h('select', { 'aria-label': 'Kind of request to catch' },
    h('option', { value: '' }, 'request'), ops.map((name) => h('option', null, name)));
  const status = h('p', { class: 'lead', role: 'status' }, 'No request has been traced yet.');
  const chart = h('div');
  let key = randomName();
  let current = null;

  function show(text, trace) {
    redraw(status, text, () => text);
    redraw(chart, trace ?? null, () => trace && waterfall(trace));
  }

  // follow starts a trace with begin, and shows it until it is complete.
  async function follow(begin) {
    current?.abort();
    const mine = current = new AbortController();
    const name = `console-${randomName()}`;
    let begun = false;
    const beginning = begin(name).then(() => { begun = true; }, (error) => mine.abort(error));
    try {
      await Promise.race([beginning, pause()]); // a slow request is shown while it runs
      for (;; await pause()) {
        const expected = begun;
        const answer = await call(`v1/trace/${name}`, { signal: mine.signal });
        if (answer.status === 404 && !expected) continue;
        if (answer.status === 404) return show('No request was captured. Clients may be using other nodes; try again, or send a test request.');
        if (answer.status !== 200) throw problemOf(answer);
        const trace = parse(answer);
        if (trace.state === 'waiting') show('Waiting for a request at this node, for up to a minute …');
        else show(summary(trace), trace);
        if (trace.state === 'complete') return;
      }
    } catch (error) {
      if (mine === current) show(`Tracing failed: ${error.message}`);
    }
  }

  async function catchNext(name) {
    const answer = await call(`v1/trace/${name}${op.value && `?op=${op.value}`}`, { method: 'PUT' });
    if (answer.status !== 204) throw problemOf(answer);
  }
  const get = (name) => call(`v1/buckets/${testBucket}/keys/${key}`, { headers: { 'X-Starling-Trace': name } });
  function put(name) {
    key = randomName(); // so that each put goes to different owners
    return call(`v1/buckets/${testBucket}/keys/${key}?ttl=1m`, { method: 'PUT', body: 'test', headers: { 'X-Starling-Trace': name } });
  }

  const button = (text, begin, kind) => h('button', { type: 'button', class: kind, onclick: () => follow(begin) }, text);
  root.append(h('div', { class: 'card' },
    h('div', { class: 'card-head' }, h('h2', null, 'One request on its way'),
      h('div', { class: 'trace-controls' },
        h('span', null, button('Catch the next', catchNext, 'primary'), op),
        h('span', null, button('Send a test put', put), button('Send a test get', get)))),
    h('div', { class: 'card-body' }, status, chart,
      h('p', { class: 'note' }, `Traces never contain keys or values. A test put writes a key to the bucket ${testBucket} that expires after a minute.`))));
}

function pause() {
  return new Promise((resolve) => { setTimeout(resolve, pollMS); });
}

function summary({ spans: [request], state }) {
  const { bucket, partition } = request.attributes ?? {};
  const what = `${request.name.toUpperCase()}${bucket ? ` in ${bucket}` : ''}${partition ? `, partition ${partition}` : ''}`;
  if (!request.outcome) return `${what}: not answered yet …`;
  return `${what}: answered ${request.outcome} after ${ms(request.duration_ms)}.${state === 'running' ? ' Some calls are still running …' : ''}`;
}

function waterfall(trace) {
  const [request] = trace.spans;
  const total = Math.max(...trace.spans.map(endOf), 0.001);
  const share = (time) => `${100 * time / total}%`;
  const spans = trace.spans.toSorted((a, b) => a.start_ms - b.start_ms);
  const nodeOf = (span) => span.peer ?? span.node;

  function row(span) {
    const late = request.outcome && endOf(span) > endOf(request);
    const kind = !span.outcome ? 'running' : span.failed ? 'failed' : span.peer ? 'call' : 'local';
    const outcome = span.outcome === 'unknown' ? 'no answer' : (span.outcome ?? 'running').replace('_', ' ');
    return h('li', null,
      h('span', null, label(span), ' ',
        outcome !== 'ok' && h('span', { class: `tag ${span.failed ? 'bad' : ''}` }, outcome),
        late && span.outcome && h('span', { class: 'tag' }, 'after the answer')),
      h('span', { class: 'trace-time' }, span.outcome === 'down' ? 'not sent' : ms(span.duration_ms)),
      h('span', { class: 'trace-track', title: `From ${ms(span.start_ms)} to ${ms(endOf(span))}` },
        h('i', { class: `trace-${kind}`, vars: { '--from': share(span.start_ms), '--length': share(span.duration_ms) } })));
  }

  return h('div', { class: request.outcome && 'trace-answered', vars: { '--answer': share(endOf(request)) } },
    h('div', { class: 'trace-axis', 'aria-hidden': 'true' }, ['0', ms(total / 2), ms(total)].map((text) => h('span', null, text))),
    [...new Set(spans.map(nodeOf))].map((node) => h('div', { class: 'trace-node' },
      h('h3', null, node), h('ul', null, spans.filter((span) => nodeOf(span) === node).map(row)))),
    h('p', { class: 'trace-legend' },
      trace.missing && h('b', null, `What ${trace.missing.join(' and ')} did with the request is not known. `),
      trace.omitted && h('b', null, `Steps not recorded: ${trace.omitted}. `),
      'Solid bars are work at the node; outlined bars are calls to it, network included. The dashed line is the answer to the client. Trace ',
      h('code', null, trace.trace_id)));
}

function label({ name, node, peer, attributes: { hint_for: absent, hedge, fallback, r, w } = {} }) {
  const details = [peer && `called by ${node}`, r && `R=${r}`, w && `W=${w}`].filter(Boolean).join(', ');
  return [
    absent ? `hint for ${absent}` : `${hedge ? 'hedged ' : ''}${fallback ? 'fallback ' : ''}${name}`,
    h('span', { class: 'quiet' }, ` ${details}`),
  ];
}
